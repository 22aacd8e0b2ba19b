"""Other processes: how children are started, and the state of a process."""

import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TypedDict, Unpack

from .interruptions import raise_if_interruption


class Options(TypedDict, total=False):
    """What a child is given, in the words of ``subprocess.Popen``. It inherits whatever is left out."""

    stdin: int
    stdout: int
    stderr: int
    bufsize: int
    pass_fds: Sequence[int]
    env: Mapping[str, str]


def start_command(command: Sequence[str], **options: Unpack[Options]) -> subprocess.Popen[bytes]:
    """Start a command without a shell. Raises OSError.

    It gets a session of its own. So Ctrl-C reaches only the parent, which then stops its children in its own way.
    """
    return subprocess.Popen(command, start_new_session=True, **options)  # noqa: S603 - ours, or the operator's own


def start_python(arguments: Sequence[str], **options: Unpack[Options]) -> subprocess.Popen[bytes]:
    """Start this process's Python with some arguments, as :func:`start_command` does. Raises OSError."""
    return start_command([interpreter(), *arguments], **options)


def arguments_to_call(function: Callable[..., object], *numbers: int) -> list[str]:
    """Return the arguments with which Python imports as this process does, and calls a module's function."""
    module = function.__module__
    name = function.__name__
    code = f"import sys; sys.path[:] = sys.argv[1:]; from {module} import {name}; {name}(*{numbers})"
    return ["-c", code, *map(str, sys.path)]


def interpreter() -> str:
    """Return the interpreter's path, also where this process is another program that has Python built in."""
    if Path(sys.executable or "").name.startswith("python"):
        return sys.executable
    return str(Path(sys.exec_prefix, "bin", f"python{sys.version_info.major}.{sys.version_info.minor}"))


def is_suspended(pid: int | None) -> bool:
    """Return whether a signal such as SIGSTOP has suspended a process. Return False on a system without /proc."""
    try:
        return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[0] == b"T"
    except OSError as error:
        raise_if_interruption(error)
        return False


def describe_silence(pid: int | None) -> str:
    """Return the end of a sentence about a process that does not answer."""
    advice = f", because it is suspended: continue it with `fg` or `kill -CONT {pid}`, or end it"
    return "does not answer" + (advice if is_suspended(pid) else "")
