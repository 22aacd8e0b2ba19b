"""Other processes: the interpreter that runs helpers, and the state of a process."""

import sys
from pathlib import Path

from .interruptions import raise_if_interruption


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
