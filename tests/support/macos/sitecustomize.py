"""An emulation of Python's limitations on macOS, for every Linux process that has this folder in PYTHONPATH.

Each F_FULLFSYNC appends the file's path to the file that ``MACOS_SYNCS`` names. A call that would succeed on macOS
and do the wrong thing appends a line that begins with "wrong". C libraries, such as SQLite, still see Linux.
"""

import _socket
import builtins
import contextlib
import ctypes
import errno
import fcntl
import io
import multiprocessing
import os
import select
import socket
import stat
import sys
import sysconfig
import time
import types

LONGEST_SOCKET_PATH = 103
F_FULLFSYNC = 51
ABSENT = {
    os: "fdatasync memfd_create posix_fadvise posix_fallocate copy_file_range splice eventfd pidfd_open pipe2 waitid "
    "getrandom getxattr setxattr listxattr removexattr sched_getaffinity sched_setaffinity getresuid setresuid "
    "O_DIRECT O_NOATIME O_PATH O_TMPFILE",
    socket: "SO_PEERCRED SO_PASSCRED SOCK_CLOEXEC SOCK_NONBLOCK MSG_MORE TCP_CORK TCP_KEEPIDLE TCP_QUICKACK "
    "TCP_USER_TIMEOUT",
    select: "epoll",
    time: "CLOCK_BOOTTIME",
    fcntl: "F_GETPIPE_SZ F_SETPIPE_SZ",
}
_open, _readlink, _fsync = os.open, os.readlink, os.fsync


def failure(number):
    return OSError(number, os.strerror(number))


def record(line):
    descriptor = _open(os.environ["MACOS_SYNCS"], os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
    try:
        os.write(descriptor, f"{line}\n".encode())
    finally:
        os.close(descriptor)


def path_of(descriptor):
    return _readlink(f"/proc/self/fd/{descriptor}")


def refuse_linux_path(path):
    if isinstance(path, str | bytes | os.PathLike) and f"{os.fsdecode(path)}/".startswith(("/proc/", "/sys/")):
        raise failure(errno.ENOENT)


class Checked:
    """A wrapper that runs a check before a function and, like a built-in function, never binds as a method."""

    def __init__(self, function, check):
        self._function, self._check = function, check

    def __call__(self, *arguments, **keywords):
        self._check(*arguments, **keywords)
        return self._function(*arguments, **keywords)


def before(module, *names):
    """Return a decorator that installs a check before each named function. The check gets the same arguments."""

    def decorate(check):
        for name in names:
            function = getattr(module, name)
            checked = Checked(function, check)
            for able in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
                if function in able:
                    able.add(checked)
            setattr(module, name, checked)
        return check

    return decorate


@before(os, "open", "stat", "listdir", "scandir", "readlink")
@before(io, "open")
@before(builtins, "open")
def there_is_no_proc(path=None, *_arguments, **_keywords):
    refuse_linux_path(path)


@before(os, "fchmod")
def a_socket_has_no_mode(descriptor, _mode):
    if stat.S_ISSOCK(os.fstat(descriptor).st_mode):
        raise failure(errno.EINVAL)


@before(os, "sendfile")
def files_are_sent_to_sockets_only(target, *_arguments):
    if not stat.S_ISSOCK(os.fstat(target).st_mode):
        raise failure(errno.ENOTSOCK)


@before(os, "fsync")
def fsync_leaves_the_data_in_the_drive(descriptor):
    record(f"wrong: fsync of {path_of(descriptor)}")


@before(os, "setpriority")
def a_thread_has_no_priority(_which, who, _priority):
    if who not in (0, os.getpid()):
        record("wrong: setpriority of another process")


def control(descriptor, command, *arguments, real=fcntl.fcntl):
    if command != F_FULLFSYNC:
        return real(descriptor, command, *arguments)
    record(path_of(descriptor))
    _fsync(descriptor)
    return 0


def with_short_path(method):
    def call(self, address):
        if self.family == socket.AF_UNIX:
            refuse_linux_path(address)
            if len(os.fsencode(address)) > LONGEST_SOCKET_PATH:
                raise OSError("AF_UNIX path too long")
            if os.fsencode(address).startswith(b"\0"):
                raise failure(errno.ENOENT)
        return method(self, address)

    return call


def shutdown(self, how):
    """Fail with ENOTCONN on a listening socket, as macOS does, so that a pending accept() keeps waiting."""
    if self.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
        raise failure(errno.ENOTCONN)
    _socket.socket.shutdown(self, how)


def symbol(self, name, real=ctypes.CDLL.__getitem__):
    if name == "prctl":
        raise AttributeError("symbol not found")
    return real(self, name)


for module, names in ABSENT.items():
    for name in names.split():
        with contextlib.suppress(AttributeError):
            delattr(module, name)
sys.modules.pop("selectors", None)  # the module has already chosen epoll
fcntl.F_FULLFSYNC, fcntl.fcntl = F_FULLFSYNC, control
socket.socket.bind = with_short_path(_socket.socket.bind)
socket.socket.connect = with_short_path(_socket.socket.connect)
socket.socket.shutdown = shutdown
ctypes.CDLL.__getitem__ = symbol
multiprocessing.set_start_method("spawn")
sys.modules["_scproxy"] = types.SimpleNamespace(_get_proxies=dict, _get_proxy_settings=dict)  # for urllib
sysconfig.get_config_vars()  # cache the variables now, because the lookup depends on sys.platform
sys.platform = "darwin"
