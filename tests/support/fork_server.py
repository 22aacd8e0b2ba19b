"""A fork server for the tests, whose processes would spend most of their time importing Django and this package.

:class:`Popen` forks management commands and the tests' workers from a server that has done those imports. Linux hands
each such process to the test as its child, so signals, pipes and exit statuses work as usual.
"""

from __future__ import annotations

import atexit
import ctypes
import faulthandler
import gc
import inspect
import json
import os
import re
import runpy
import socket
import subprocess
import sys
import threading
import time
import warnings
from functools import cache
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
IMPORTED = [
    "apsw.shell",
    "django.contrib.admin",
    "django.core.management.commands.migrate",
    "django_raftsqlite.base",
    "django_raftsqlite.management.commands.raft",
    "django_raftsqlite.core.node.host",
]
_COMMAND = re.compile(
    r"(?P<flags>(?:-u |-W error |-X faulthandler )*)"
    r"(?:-m django |-m tests\.process\.|\S*(?:manage|release)\.py |-c .*(?:django\.setup\(\)|apsw\.shell))",
    re.DOTALL,
)
_READ_AT_START = re.compile("PYTHON(?!PATH|UNBUFFERED|DONTWRITEBYTECODE)|LD_|LC_|LANG|TMPDIR|SQLITE_")
_UNSUPPORTED = ("executable", "preexec_fn", "pass_fds", "shell", "uid", "gid")
_PR_SET_CHILD_SUBREAPER = 36
_ENVIRONMENT = dict(os.environ)
_MOST_BYTES = 1 << 20
_mutex = threading.Lock()


class Popen(subprocess.Popen):
    """A subprocess that comes from the fork server if a new interpreter would import the same code."""

    def _execute_child(self, *arguments: Any) -> None:
        given = inspect.signature(super()._execute_child).bind(*arguments).arguments
        if (request := _request(given)) is None:
            super()._execute_child(*arguments)
            return
        ends = enumerate([given["p2cread"], given["c2pwrite"], given["errwrite"]])
        self.pid = _fork(request, [inherited if end == -1 else end for inherited, end in ends])
        self._child_created = True
        self._close_pipe_fds(*(given[pipe + end] for pipe in ("p2c", "c2p", "err") for end in ("read", "write")))


def _request(given: dict[str, Any]) -> dict[str, Any] | None:
    """Return what the server needs to start a process, or None if the process needs a new interpreter."""
    if any(given[name] for name in _UNSUPPORTED) or not isinstance(given["args"], list):
        return None
    python, *words = command = list(map(os.fsdecode, given["args"]))
    found = _COMMAND.match(" ".join(words))
    if python != sys.executable or not found or (given["umask"], given["process_group"]) != (-1, -1):
        return None
    environment = {name: os.fsdecode(value) for name, value in (given["env"] or os.environ).items()}
    if any(_READ_AT_START.match(name) for name, _ in environment.items() ^ _ENVIRONMENT.items()):
        return None
    flags = found["flags"].split()
    words, folder = words[len(flags) :], Path(given["cwd"] or ".").resolve()
    path = [folder if words[0] in {"-m", "-c"} else (folder / words[0]).parent]
    path += [folder / each for each in environment.get("PYTHONPATH", "").split(":") if each]
    shadowing = ("apsw", "django", "django_raftsqlite", "sitecustomize.py")
    if any(each.is_file() or (each / name).exists() for each in set(path) - {ROOT} for name in shadowing):
        return None
    places = {"folder": str(folder), "path": list(map(str, path)), "new_session": given["start_new_session"]}
    return {"command": command, "flags": flags, "words": words, "environment": environment, **places}


@cache
def _server() -> socket.socket:
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs:
        environment = _ENVIRONMENT | {"PYTHONPATH": str(ROOT), "PYTHONUNBUFFERED": "", "DJANGO_SETTINGS_MODULE": ""}
        process = Popen([sys.executable, "-P", __file__], stdin=theirs, env=environment)
    atexit.register(process.wait, 30)
    atexit.register(process.kill)
    atexit.register(ours.close)
    ours.settimeout(120)
    return ours


def _fork(request: dict[str, Any], descriptors: list[int]) -> int:
    """Return the id of a new child. The test adopts orphans only meanwhile, or others would stay as zombies."""
    prctl = ctypes.CDLL(None).prctl
    with _mutex:
        server = _server()
        prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
        try:
            socket.send_fds(server, [json.dumps(request).encode()], descriptors)
            return max(int(server.recv(20)), int(server.recv(20)))
        finally:
            prctl(_PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)


def _serve() -> tuple[dict[str, Any], list[int]]:
    """Fork twice for each request, and return in the grandchild.

    The test gets two replies, in any order: the grandchild's id, and a zero once the test has adopted that process.
    """
    with socket.socket(fileno=os.dup(0)) as test:
        while True:
            message, descriptors, *_ = socket.recv_fds(test, _MOST_BYTES, 3)
            if not message:
                sys.exit()
            if not (child := os.fork()):
                if os.fork():
                    os._exit(0)
                request = json.loads(message)
                if request.pop("new_session"):
                    os.setsid()
                test.send(b"%d" % os.getpid())
                return request, descriptors
            os.waitpid(child, 0)
            for each in descriptors:
                os.close(each)
            test.send(b"0")


def _prepare(request: dict[str, Any], descriptors: list[int]) -> None:
    """Set the forked process up as a new interpreter would."""
    os.chdir(request["folder"])
    os.environ.clear()
    os.environ.update(request["environment"])
    time.tzset()
    sys.orig_argv, sys.path[:0] = request["command"], request["path"]
    sys.dont_write_bytecode = bool(os.environ.get("PYTHONDONTWRITEBYTECODE"))
    is_unbuffered = "-u" in request["flags"] or bool(os.environ.get("PYTHONUNBUFFERED"))
    for number, name in enumerate(["stdin", "stdout", "stderr"]):
        os.dup2(descriptors[number], number)
        os.close(descriptors[number])
        mode, buffering = ("r", -1) if number == 0 else ("w", 1 if is_unbuffered or number == 2 else -1)
        stream = os.fdopen(number, mode, buffering, errors=getattr(sys, name).errors, closefd=False)
        vars(sys).update({name: stream, f"__{name}__": stream})
    if "error" in request["flags"]:
        sys.warnoptions.append("error")
        warnings.simplefilter("error")
    if "faulthandler" in request["flags"]:
        faulthandler.enable()


def _run(words: list[str]) -> None:
    match words:
        case ["-m", module, *arguments]:
            sys.argv = [module, *arguments]
            runpy.run_module(module, run_name="__main__", alter_sys=True)
        case ["-c", program, *arguments]:
            sys.argv, sys.modules["__main__"] = ["-c", *arguments], ModuleType("__main__")
            exec(program, vars(sys.modules["__main__"]))
        case _:
            sys.argv = words
            runpy.run_path(str(Path(words[0]).resolve()), run_name="__main__")


def main() -> None:
    """Import, and serve until the test's process ends."""
    for name in IMPORTED:
        import_module(name)
    gc.freeze()
    request, descriptors = _serve()
    _prepare(request, descriptors)
    _run(request["words"])


if __name__ == "__main__":
    main()
