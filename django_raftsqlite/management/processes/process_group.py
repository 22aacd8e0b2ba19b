"""Finds the processes of a child's process group in Linux's /proc. On other systems, nothing is found."""

from __future__ import annotations

import ctypes
import os
import socket
from contextlib import ExitStack, suppress
from pathlib import Path, PurePath

PROC = Path("/proc")
TCP_LISTEN = "0A"
PIDFD_GETFD = 438
"""The number of the system call, for which Python has no function."""
SO_BINDTOIFINDEX = 62
NO_INTERFACE = 2**31 - 1


def can_list() -> bool:
    """Return whether /proc exists, and numbers the processes as this process does."""
    return (PROC / "self").resolve().name == str(os.getpid())


def members(group: int) -> dict[int, int]:
    """Return the id of each living process of the group, mapped to the id of its parent."""
    found = {}
    for folder in PROC.glob("[0-9]*") if can_list() else ():
        with suppress(OSError, ValueError):  # the process has just ended
            state, parent, its_group = (folder / "stat").read_bytes().rpartition(b")")[2].split()[:3]
            if int(its_group) == group and state != b"Z":
                found[int(folder.name)] = int(parent)
    return found


def topmost(parents: dict[int, int]) -> set[int]:
    """Return those of these processes whose parent is not among them."""
    return {pid for pid, parent in parents.items() if parent not in parents}


def refuse_connections(group: int) -> list[socket.socket]:
    """Make the group's listening TCP sockets refuse new connections, and return copies that the caller must close.

    Closing a socket would reset the connections in its queue, whose requests a load balancer has already sent. A
    socket that is bound to a missing network interface keeps its queue. That needs Linux 5.7.
    """
    listeners, _ = _listeners(group)
    for listener in listeners:
        with suppress(OSError):
            listener.setsockopt(socket.SOL_SOCKET, SO_BINDTOIFINDEX, NO_INTERFACE)
    return listeners


def stop_listening(group: int) -> bool:
    """Shut down the listening TCP sockets of the group's processes. Return whether their ports are now free.

    gunicorn and uvicorn stop accepting at SIGTERM, but hold the socket until their last request has ended. Accepted
    connections are not affected.
    """
    listeners, complete = _listeners(group)
    for listener in listeners:
        with listener, suppress(OSError):
            listener.shutdown(socket.SHUT_RDWR)
    return complete


def _listeners(group: int) -> tuple[list[socket.socket], bool]:
    """Return copies of the group's listening TCP sockets, and whether each socket could be copied.

    This needs Linux 5.6 and the right to trace the group's processes, which containers may lack.
    """
    if not can_list() or not hasattr(os, "pidfd_open"):
        return [], False
    listening = set()
    for table in ("tcp", "tcp6"):
        with suppress(OSError), (PROC / "net" / table).open() as rows:
            listening |= {f"socket:[{row[9]}]" for row in map(str.split, rows) if row[3] == TCP_LISTEN}
    held = set()
    copies = []
    for pid in members(group):
        with suppress(OSError):  # the process has just ended
            for descriptor in (PROC / str(pid) / "fd").iterdir():
                with suppress(OSError):
                    if (target := str(descriptor.readlink())) in listening:
                        held.add(target)
                        copies.append(_copy_socket(pid, int(descriptor.name), target))
                        listening.remove(target)
    return copies, held.isdisjoint(listening)


def _copy_socket(pid: int, descriptor: int, target: str) -> socket.socket:
    """Return a copy of another process's socket, if its descriptor still refers to ``target``. Raises OSError."""
    with ExitStack() as stack:
        process = os.pidfd_open(pid)
        stack.callback(os.close, process)
        copy = ctypes.CDLL(None, use_errno=True).syscall(PIDFD_GETFD, process, descriptor, 0)
        if copy < 0:
            raise OSError(ctypes.get_errno(), "pidfd_getfd")
        stack.callback(os.close, copy)
        if f"socket:[{os.fstat(copy).st_ino}]" != target:
            raise FileNotFoundError(target)
        return socket.socket(fileno=os.dup(copy))


def command_line(pid: int) -> list[str]:
    """Return the words of a process's command line, or no words if the process has ended."""
    try:
        return os.fsdecode((PROC / str(pid) / "cmdline").read_bytes()).split("\0")
    except OSError:
        return []


def is_gunicorn(words: list[str]) -> bool:
    """Return whether a command line runs gunicorn: as a script, with ``-m``, or under a title of its own."""
    names = [PurePath(word).name for word in words if not word.startswith("-")]
    if names and names[0].lower().startswith(("python", "pypy")):
        del names[0]
    return bool(names) and names[0].partition(":")[0] == "gunicorn"
