"""Opening of a process's backend: the process hosts the node or attaches to the host, and replaces a lost host."""

from __future__ import annotations

import errno
import logging
import os
import threading
import time
import weakref
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import TypeVar

import apsw

from ..common import files
from ..common.clock import monotonic
from ..common.interruptions import raise_if_interruption, try_acquire
from ..common.processes import describe_silence, is_suspended
from ..common.shortages import outlives_shortages, start_thread
from ..exceptions import HostLost, OperationalError, Unavailable
from ..sqlite import forking
from ..sqlite.determinism.connections import Snapshot
from ..sqlite.dry_run.views import ViewPool
from ..sqlite.errors import NodeFault
from ..sqlite.file.readers import ReaderPool
from .api import Backend, NodeConfig
from .apply.old_readers import SnapshotWatch
from .apply.reserve import has_space_to_continue, reserve_next_start, space_to_start
from .attach import wire
from .attach.client import AttachedNode
from .attach.server import AttachServer
from .host import HostedNode
from .integrity.suspect import SuspectMarker
from .start import ownership
from .start.gate import check_before_folder
from .start.greenlets import who_replaced_threads
from .start.lock import FolderLock
from .start.members_file import is_alone
from .status_types import NodeStatus
from .threads import shielded

logger = logging.getLogger("django_raftsqlite.node")

RETRY_SECONDS = 0.05
CONNECT_TIMEOUT_SECONDS = 0.2
JOIN_TIMEOUT_SECONDS = 5.0
MIN_WAIT_SECONDS = 0.05
"""The fewest seconds that a call waits even past its deadline, so that an answer that is ready still arrives."""
FIRST_PAUSE_SECONDS = 0.5
"""The seconds before a failed node is reopened, unless it was reopened within the last MAX_PAUSE_SECONDS."""
MAX_PAUSE_SECONDS = 30.0
"""The most seconds of waiting before a node is reopened after a failure.

The wait doubles each time the log soon fails again, because the free space may be too small for a large entry.
"""
POLL_SECONDS = 0.25
T = TypeVar("T")

_all: weakref.WeakSet[Backends] = weakref.WeakSet()


class Backends:
    """The holder of this process's current backend for one node, which opens a new backend when the host is lost.

    A backend is either the node itself, hosted in this process, or a connection to the hosting process. The first use
    opens one: the process takes the folder's lock and hosts the node, or attaches to the lock's holder. When the
    hosting process ends, the next backend is opened at once, so the node has a host as long as any process may host.
    The read-only connections to the node's file outlive these changes.

    No backend is opened after :meth:`close` (``closed``), and a forked child (``mine`` is false) has no backend at
    all. ``may_read`` says that a host has permitted this process to read.

    Thread-safe. ``_mutex`` is held while a backend is opened or closed, and callers wait for the mutex with a
    deadline.
    """

    def __init__(self, config: NodeConfig) -> None:
        self.config = config
        self.closed = False
        self.mine = True
        self.may_read = False
        self._mutex = threading.Lock()
        self._backend: Backend | None = None
        self._server: AttachServer | None = None
        self._mark: SuspectMarker | None = None
        self._readers: ReaderPool | None = None
        self._watch: SnapshotWatch | None = None
        self._trouble: str | None = None  # the opening thread's latest problem, for the threads that wait
        self._notes: Counter[str] = Counter()
        self._notes_mutex = threading.Lock()
        self.views = ViewPool(config.name, config.registrars, lambda: self.readers.permit())  # noqa: PLW0108 - it changes
        self.reopener = Reopener(config, reopen=self._reopen, closed=lambda: self.closed)
        _all.add(self)

    @property
    def readers(self) -> ReaderPool:
        """The read-only connections to this node's file. The first access opens the node if necessary."""
        if (readers := self._readers) is None:
            self.current()
            readers = self._readers
            assert readers is not None
        return readers

    @property
    def hosting(self) -> bool:
        """Whether this process hosts the node at the moment."""
        return isinstance(self._backend, HostedNode)

    @property
    def existing(self) -> Backend | None:
        """The backend if it is open and usable, or else None."""
        backend = self._backend
        return backend if backend is not None and not backend.lost and self.mine else None

    def current(self, deadline: float | None = None) -> Backend:
        """Return the hosted or attached node.

        Raises OperationalError if the node cannot be opened, and Unavailable if the deadline passes first.
        """
        if (backend := self.existing) is not None:
            return backend
        if not self.mine:
            raise OperationalError(f"the node of {self.config.name} was opened before this process forked")
        if deadline is None:
            deadline = monotonic() + self.config.timeout
        return shielded(lambda: self._replace(deadline), "raftsqlite-connect")

    def _replace(self, deadline: float) -> Backend:
        taken: list[bool] = []
        try:
            if not try_acquire(self._mutex, left(deadline), taken):
                why = self._trouble or f"the node of {self.config.name} was not opened in time by another thread"
                raise Unavailable(why, "too slow")
            backend = self._backend
            if backend is not None and backend.lost:
                backend.close()
                backend = self._backend = None
            if backend is None:
                if self.closed:
                    raise OperationalError(f"the node of {self.config.name} is closed in this process")
                backend = self._backend = self._open(deadline)
                self._trouble = None
            return backend
        finally:
            if taken:
                self._mutex.release()

    def call_idempotent(self, call: Callable[[Backend, float], T], deadline: float) -> T:
        """Make an idempotent call on the backend, and repeat the call on the next backend if the host is lost."""
        while True:
            try:
                return self.recheck_before_read(call(self.current(deadline), left(deadline)))
            except HostLost:
                if monotonic() >= deadline:
                    raise

    def recheck_before_read(self, answer: T) -> T:
        """Make the next read check afresh whether the database file is suspect or was replaced. Return ``answer``.

        That check is normally cached briefly, but a read must be at least as new as the host's latest answer.
        """
        if self._mark is not None:
            self._mark.recheck()
        return answer

    def status(self, timeout: float) -> NodeStatus:
        """Return the host's status, with the ids of attached processes."""

        def status(backend: Backend, _left: float) -> NodeStatus:
            server = self._server
            return backend.status() if server is None else server.status()

        return self.call_idempotent(status, monotonic() + timeout)

    def note(self, what: str, count: int = 1) -> None:
        """Add ``count`` to this process's counter ``what``. The counts are sent to the host within seconds."""
        with self._notes_mutex:
            self._notes[what] += count

    def flush_notes(self) -> None:
        """Send the collected counts to the host. If that fails, keep the counts for the next attempt."""
        backend = self._backend
        if not self._notes or backend is None:
            return
        with self._notes_mutex:
            notes, self._notes = self._notes, Counter()
        try:
            backend.note(notes)
        except OperationalError:
            with self._notes_mutex:
                self._notes.update(notes)

    def close(self, before_close: Callable[[Backend], object]) -> None:
        """Stop hosting the node, or detach from the host. Idempotent.

        If the backend still works, ``before_close(backend)`` is called before the backend is closed.
        """
        self.flush_notes()
        known = self._backend
        _wait_for_other_processes(known)
        self.closed = True
        with self._mutex:
            if self._backend is not known:  # another thread was taking the node over
                _wait_for_other_processes(self._backend)
            backend, self._backend = self._backend, None
            server, self._server = self._server, None
            readers, self._readers = self._readers, None
            watch, self._watch = self._watch, None
            if watch is not None:
                watch.close()
            if server is not None:
                server.close()
            if readers is not None:
                readers.close()
            self.views.close()
            if backend is not None:
                if not backend.lost:
                    before_close(backend)
                backend.close()
            if server is not None:
                server.join(JOIN_TIMEOUT_SECONDS)
                reserve_next_start(self.config.folder)

    def _reopen(self) -> None:
        """Close the hosted node if it has failed, and open a new backend.

        This process's read-only connections stay open, and attached processes reconnect.
        """
        with self._mutex:
            host = self._backend
            server = self._server
            if not isinstance(host, HostedNode) or not host.reopens or server is None:
                return
            self._backend = self._server = None
            outlives_shortages(server.close)()
            outlives_shortages(host.close)()
        self._succeed()
        server.join(JOIN_TIMEOUT_SECONDS)

    # Opening a backend -------------------------------------------------------------------------------------

    def _open(self, deadline: float) -> Backend:
        try:
            return self._host_or_attach(deadline)
        except OperationalError as error:
            closed = ownership.find_closed(self.config.name) if ownership.denied(error) else None
            if closed is None:
                raise
            raise ownership.refusal(closed) from error

    def _host_or_attach(self, deadline: float) -> Backend:
        lock = self._prepare() if self._may_host() else None
        port_error = ""  # the lock's holder may be another process that is trying the same port
        while True:
            try:
                if lock is not None and lock.acquire():
                    with space_to_start(self.config.folder):
                        return self._host(lock)
                return self._attach()
            except (OSError, HostLost) as error:
                raise_if_interruption(error)
                if isinstance(error, PermissionError) and ownership.find_closed(self.config.name) is not None:
                    raise OperationalError(str(error)) from error  # waiting would not help
                self._trouble = text = self._no_host_error(port_error or str(error))
                if self.closed or monotonic() > deadline:
                    if lock is None and self._readers is None:  # never attached, so probably misconfigured
                        raise OperationalError(text) from None
                    raise Unavailable(text, "too slow") from None
            except OperationalError as error:
                # A killed process releases its lock a moment before its port.
                if not _port_in_use(error) or self.closed or monotonic() > deadline:
                    raise
                self._trouble = port_error = str(error)
            time.sleep(RETRY_SECONDS)

    def _attach(self) -> AttachedNode:
        attached = AttachedNode(self.config, wire.connect(self.config.folder))
        try:
            if not self.config.name.exists() and self._readers is None and is_alone(self.config):
                raise OperationalError(
                    f"{self.config.name} is gone, but process {attached.host_pid} still hosts its node. Put the file "
                    f"back, or end that process. To start over, then delete {self.config.folder} too"
                )
            if self._may_host():
                attached.watch(self._succeed)
            self._open_readers()
        except BaseException:
            attached.close()
            raise
        return attached

    def _host(self, lock: FolderLock) -> HostedNode:
        try:
            host = HostedNode(
                self.config,
                lock,
                takes_over=self.may_read,
                oldest_snapshot=self.oldest_snapshot,
                reopen_later=self._reopen_later,
            )
        except BaseException as error:
            lock.release()
            if not isinstance(error, NodeFault | OSError | apsw.Error):
                raise
            raise OperationalError(f"the node of {self.config.name} cannot be opened: {error}") from error
        server = AttachServer(host)
        try:
            host.start()
            server.start()
            self._open_readers()
        except BaseException as error:
            server.close()
            host.close()
            if not isinstance(error, OSError):
                raise
            raise OperationalError(f"the node's socket in {self.config.folder} cannot be opened: {error}") from error
        self._server = server
        return host

    def _open_readers(self) -> None:
        if self._readers is None:
            readers = self._reader_pool()
            watch = SnapshotWatch(readers, self.config.name, self.config.wal_limit, also=self._periodically)
            watch.start()
            self._readers = readers
            self._watch = watch

    def _periodically(self) -> None:
        host = self._backend
        if isinstance(host, HostedNode) and host.reopens:  # no thread may have been available when it failed
            self.reopener.schedule()
        self.flush_notes()

    def _reader_pool(self) -> ReaderPool:
        self._mark = mark = SuspectMarker(self.config.folder)

        def permit_first() -> int:
            generation = mark.permit()
            deadline = monotonic() + self.config.timeout
            self.call_idempotent(lambda backend, left: backend.permit_reads(timeout=left), deadline)
            pool.permit = mark.permit
            self.may_read = True
            return generation

        pool = ReaderPool(self.config.name, self.config.registrars, permit=permit_first)
        return pool

    def _reopen_later(self) -> None:
        with suppress(RuntimeError):  # without a thread, _periodically tries again
            self.reopener.schedule()

    def oldest_snapshot(self) -> Snapshot | None:
        """Return the longest-running read transaction among this process's connections, if any."""
        readers = self._readers
        return None if readers is None else readers.oldest_snapshot()

    @outlives_shortages
    def _succeed(self) -> None:
        """Host the node or attach to its new host, after the old host has ended. Keep trying until that works.

        This happens without waiting for a query, so that the node stays in the cluster even if all processes are
        idle.
        """
        while not self.closed:
            try:
                self.current()
            except OperationalError as error:
                logger.warning("the node of %s has no host at the moment: %s", self.config.name, error)
                time.sleep(1.0)
            else:
                return

    def _may_host(self) -> bool:
        return self.config.host and who_replaced_threads() is None

    def _no_host_error(self, problem: str) -> str:
        with suppress(OSError):
            if (marker := SuspectMarker(self.config.folder)).removed:
                return f"no process hosts the node of {self.config.name}, which has left its cluster: {marker.reason}"
        holder = FolderLock(self.config.folder, 0).holder
        library = who_replaced_threads()
        suspended = is_suspended(holder)
        if library is not None and not suspended:
            return (
                f"no process hosts the node of {self.config.name} ({problem}), and this one cannot: {library} has "
                "replaced the threads that a node needs. Start `manage.py raft node` beside it"
            )
        if not self.config.host and not suspended:
            return (
                f"no process hosts the node of {self.config.name} ({problem}), and this one may not: start one with "
                '`manage.py raft node`, or remove OPTIONS["host"] = False'
            )
        silence = describe_silence(holder) + ("" if suspended else f": {problem}")
        who = "the process" if holder is None else f"process {holder}"
        return f"{who}, which holds the lock of {self.config.folder} and so hosts its node, {silence}"

    def _prepare(self) -> FolderLock:
        """Create the node's folder if necessary, and return the folder's lock, not yet acquired."""
        folder = self.config.folder
        mode = self.config.mode
        if files.is_mount_point(self.config.name) and not (files.is_mount_point(folder) or folder.is_symlink()):
            raise OperationalError(
                f"{self.config.name} is a mount point, so its log and -wal would be lost with the container. "
                'Mount the directory instead, as with `-v ./data:/app/data`, and let "NAME" be a file in it'
            )
        try:
            check_before_folder(self.config)
            files.make_folder(folder, mode)
            files.hide_from_git(folder)
            return FolderLock(folder, mode)
        except OSError as error:
            raise OperationalError(f"the node's directory {folder} cannot be created: {error}") from error


def left(deadline: float) -> float:
    """Return the seconds until ``deadline``, but at least MIN_WAIT_SECONDS, so that a ready answer is received."""
    return max(deadline - monotonic(), MIN_WAIT_SECONDS)


def _wait_for_other_processes(backend: Backend | None) -> None:
    """If this exiting process is the host, let other processes' transactions report their locks, finish or yield."""
    if isinstance(backend, HostedNode):
        backend.await_lock_reports()
        backend.end_write_locks()


def _port_in_use(error: OperationalError) -> bool:
    cause = error.__cause__
    return isinstance(cause, OSError) and cause.errno == errno.EADDRINUSE


def _disown() -> None:
    """Mark all inherited backends as unusable in a forked child, and keep them from being garbage collected.

    The child must not touch the parent's threads, sockets or SQLite handles, not even to close them.
    """
    for backends in list(_all):
        backends.mine = False
        forking.keep_for_ever(backends)
    _all.clear()


os.register_at_fork(after_in_child=_disown)


class Reopener:
    """A helper that reopens a node that failed for lack of a resource, as soon as the disk has free space.

    The helper calls ``reopen``, unless ``closed()`` becomes true first. The node cannot simply continue, because the
    log has rolled back its last write while the node's memory still holds that write. So the node is closed and
    reopened, and recovers from its files as after a restart.

    Any thread may call :meth:`schedule`. Only the thread that the call starts uses ``_pause``.
    """

    def __init__(self, config: NodeConfig, *, reopen: Callable[[], object], closed: Callable[[], bool]) -> None:
        self._config = config
        self._reopen = reopen
        self._closed = closed
        self._pause = FIRST_PAUSE_SECONDS
        self._reopened = -inf
        self._thread: threading.Thread | None = None

    def schedule(self) -> None:
        """Start a thread that waits for free disk space, reopens the node, and ends, unless one is running."""
        if self._thread is None or not self._thread.is_alive():
            name = f"raftsqlite-reopen {self._config.name.name}"
            self._thread = thread = threading.Thread(target=self._run, name=name, daemon=True)
            start_thread(thread)

    @outlives_shortages
    def _run(self) -> None:
        failed_soon = monotonic() - self._reopened < MAX_PAUSE_SECONDS
        self._pause = min(2 * self._pause, MAX_PAUSE_SECONDS) if failed_soon else FIRST_PAUSE_SECONDS
        due = monotonic() + self._pause
        while not self._closed():
            if monotonic() >= due and has_space_to_continue(self._config.folder):
                logger.warning("node %s is reopened after its failure", self._config.address)
                self._reopened = monotonic()
                self._reopen()
                return
            time.sleep(POLL_SECONDS)
