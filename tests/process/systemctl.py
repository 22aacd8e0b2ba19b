"""A stand-in for ``systemctl`` on the hosts of :mod:`.hosts`, which runs a service as the unit file specifies.

The real systemd would create control groups on the machine that runs the tests. An unknown directive is an error.
This module runs as a script, and uses only the standard library.
"""

from __future__ import annotations

import ctypes
import itertools
import os
import pwd
import select
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from string import Template

ONLY = {
    "Type": "notify",
    "Restart": "always",
    "KillMode": "mixed",
    "OOMPolicy": "continue",
    "LimitNOFILE": "65536",
    "NoNewPrivileges": "yes",
    "PrivateTmp": "yes",
    "ProtectSystem": "strict",
}
"""The directives for which only one value is supported. OOMPolicy and LimitNOFILE have no effect here."""
READ = {
    *("User", "Group", "UMask", "WorkingDirectory", "EnvironmentFile", "Environment", "RuntimeDirectory"),
    *("ExecStart", "ExecReload", "RestartSec", "RestartPreventExitStatus", "TimeoutStartSec", "TimeoutStopSec"),
    "ReadWritePaths",
}
LIBRARIES = [
    path for under in ("lib*", "lib/*") for path in Path("/usr").glob(f"{under}/systemd/libsystemd-shared-*.so")
]


def variables_in(text: str) -> dict[str, str]:
    """Parse an EnvironmentFile with systemd's own code."""
    systemd, found = ctypes.CDLL(str(LIBRARIES[0])), ctypes.POINTER(ctypes.c_char_p)()
    with tempfile.TemporaryFile(buffering=0) as file:
        file.write(text.encode())
        assert systemd.load_env_file(None, f"/proc/self/fd/{file.fileno()}".encode(), ctypes.byref(found)) == 0
    lines = itertools.takewhile(bool, (found[number] for number in itertools.count())) if found else ()
    return dict(line.decode().split("=", 1) for line in lines if systemd.env_assignment_is_valid(line) & 1)


class Unit:
    def __init__(self, name: str) -> None:
        self.name = name
        section = (
            Path(f"/etc/systemd/system/{name}.service").read_text().partition("[Service]\n")[2].partition("\n[")[0]
        )
        self.given = dict(line.split("=", 1) for line in section.splitlines() if line and line[0] != "#")
        assert {key: value for key, value in self.given.items() if key not in READ} == ONLY, self.given
        self.main, self.manager = Path(f"/run/{name}.main"), Path(f"/run/{name}.manager")
        self.notify = f"/run/{name}.notify"

    def spawn(self, directive: str, **more: str) -> subprocess.Popen[bytes]:
        """Start a directive's command as the unit's user, with write access only where the unit allows."""
        given, user = self.given, pwd.getpwnam(self.given["User"])
        runtime = Path("/run", given["RuntimeDirectory"])
        runtime.mkdir(exist_ok=True)
        os.chown(runtime, user.pw_uid, user.pw_gid)
        variables = dict(word.split("=", 1) for word in shlex.split(given["Environment"]))
        variables |= variables_in(Path(given["EnvironmentFile"]).read_text())
        paths = [each for each in shlex.split(given["ReadWritePaths"]) if each[0] != "-" or Path(each[1:]).exists()]
        writable = [shlex.quote(each.removeprefix("-")) for each in (*paths, str(runtime), "/tmp", "/var/tmp")]
        script = [
            *(f"mount --rbind {path} {path}" for path in writable),
            *(f"mount -o remount,bind,ro {path}" for path in ("/", "/etc", "/usr", "/mnt/backups", "/hosts")),
            f"cd {given['WorkingDirectory']}; umask {given['UMask']}",
            f"exec setpriv --no-new-privs --reuid={given['User']} --regid={given['Group']} --init-groups "
            + shlex.join(shlex.split(Template(given[directive]).substitute(variables))),
        ]
        environment = {"PATH": os.environ["PATH"], "LANG": "C.UTF-8", "HOME": user.pw_dir, **variables, **more}
        return subprocess.Popen(["unshare", "--mount", "sh", "-ec", "\n".join(script)], env=environment)

    def start(self) -> None:
        if self.manager.exists():
            return
        Path(self.notify).unlink(missing_ok=True)
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
            listener.bind(self.notify)
            Path(self.notify).chmod(0o666)
            failed, failure = os.pipe()
            self.manager.touch()
            if os.fork() == 0:
                self._manage(failure)
            ready = select.select([listener, failed], [], [], float(self.given["TimeoutStartSec"]))[0]
            if listener not in ready or not listener.recv(4096).startswith(b"READY=1"):
                sys.exit(f"{self.name} has failed to start")

    def _manage(self, failure: int) -> None:
        os.setsid()
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        journal = os.open(f"/hosts/{socket.gethostname()}.log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        os.dup2(journal, 1)
        os.dup2(journal, 2)
        while True:
            process = self.spawn("ExecStart", NOTIFY_SOCKET=self.notify)
            self.main.write_text(str(process.pid))
            status = process.wait()
            print(f"systemctl: exit status {status}", flush=True)
            with suppress(BrokenPipeError):
                os.write(failure, b"!")
            if not self.main.exists() or str(status) in self.given["RestartPreventExitStatus"].split():
                break
            time.sleep(float(self.given["RestartSec"]))
            if not self.main.exists():
                break
        self.manager.unlink()
        os._exit(0)

    def stop(self) -> None:
        if not self.manager.exists():
            return
        pid, deadline = int(self.main.read_text()), time.monotonic() + float(self.given["TimeoutStopSec"])
        self.main.unlink()
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM)
        while self.manager.exists():
            if time.monotonic() > deadline:
                sys.exit(f"{self.name} did not stop in time")
            time.sleep(0.05)

    def restart(self) -> None:
        self.stop()
        self.start()

    def reload(self) -> None:
        sys.exit(self.spawn("ExecReload").wait(float(self.given["TimeoutStartSec"])))


def restart_haproxy() -> None:
    """Start or reload HAProxy directly. HAProxy's unit comes from the distribution, and is not under test."""
    Path("/run/haproxy").mkdir(exist_ok=True)
    pid = Path("/run/haproxy.pid")
    old = ["-sf", *pid.read_text().split()] if pid.exists() else []
    subprocess.run(["haproxy", "-D", "-f", "/etc/haproxy/haproxy.cfg", "-p", pid, *old], check=True)


def systemd_run(words: list[str]) -> None:
    """Run a command with the variables that its options give. The user does not change."""
    variables = {}
    while words[0].startswith("--"):
        option, value = words.pop(0).split("=", 1)
        if option == "--uid":
            variables |= {"HOME": pwd.getpwnam(value).pw_dir, "USER": value, "LOGNAME": value}
        elif option == "--setenv":
            variables.update([value.split("=", 1)])
        else:
            text = Path(value.removeprefix("EnvironmentFile=")).read_text()
    os.execve(words[0], words, variables | variables_in(text))


def main(words: list[str]) -> None:
    match words:
        case ["daemon-reload"] | ["enable", _]:
            pass
        case ["is-active", name]:
            sys.exit(0 if Path(f"/run/{name}.manager").exists() else 3)
        case ["show", "--property=Environment", "--value", name]:
            print(shlex.join(shlex.split(Unit(name.removesuffix(".service")).given["Environment"])))
        case ["--quiet", "--pipe", "--wait", "--collect", *rest]:
            systemd_run(rest)
        case ["reload-or-restart", "haproxy"]:
            restart_haproxy()
        case ["start", name] | ["enable", "--now", name]:
            Unit(name).start()
        case ["stop", name] | ["disable", "--now", name]:
            Unit(name).stop()
        case ["restart", name]:
            Unit(name).restart()
        case ["reload", name]:
            Unit(name).reload()
        case _:
            sys.exit(f"systemctl {shlex.join(words)} is not supported here")


if __name__ == "__main__":
    main(sys.argv[1:])
