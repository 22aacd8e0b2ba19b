"""The node object through which a process's connections read and write, whichever process hosts the node."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from math import inf
from pathlib import Path
from typing import Any, TypeVar

from ..common.clock import boottime, monotonic
from ..exceptions import HostLost, OperationalError, Unavailable
from ..sqlite.dry_run.commands import Command
from ..sqlite.entry import Answer, Base, Fence, Preconditions, Result, Statement
from ..sqlite.errors import StatementError
from ..sqlite.file.readers import ReaderPool
from ..sqlite.replay.locks import LockRequest, SentLockRequest
from ..sqlite.replay.restoring import send_file
from ..sqlite.tables import read_time
from .admission import AdmissionControl
from .api import (
    NOBODY,
    UNLIMITED,
    Author,
    Backend,
    BackendSession,
    LeaseLost,
    LockTimeouts,
    Moved,
    NeedsDryRun,
    NodeConfig,
    Urgency,
)
from .attach.lease_page import PageReader
from .backends import Backends, left
from .cluster.staleness import REFRESH_SHARE
from .exactly_once import Origin, RequestSender
from .messages.locks import ANY_TABLE, Access, LockAnswer, LockCall, Owner, Renewed
from .rows.renewals import Renewals
from .start.clock_file import host_time, wait_for_log_time
from .status_types import NodeStatus
from .telemetry import tracing
from .telemetry.clocks import LogTime, uptime
from .watcher import WriteLockWatcher

T = TypeVar("T")

LOST = "the write was committed, but its rows (over 64 KiB) were lost with the leader that first sent it"
FOLLOW_INTERVAL_MS = 250
"""The milliseconds after which this process synchronizes its copy of the log time with the host's again."""


class ProcessNode:
    """This process's handle on a node. The object stays the same when the host changes.

    The class implements :class:`~.api.Node`. Calls go to the current backend of ``backends`` (by default, a new
    :class:`.backends.Backends`), and writes go through ``request_sender``. The class is thread-safe: a race on the
    cached staleness (``_as_of``) only costs one more call to the backend.
    """

    def __init__(self, config: NodeConfig, backends: Backends | None = None) -> None:
        self.config = config
        self._backends = Backends(config) if backends is None else backends
        self.request_sender = RequestSender(config, self._backends)
        self.watcher = WriteLockWatcher(self._next_to_yield)
        self.views = self._backends.views
        self.admission = AdmissionControl()
        self.renewals = Renewals(self._renew_row_locks)
        self._ordered: ProcessNode | None = None
        self.before_close: list[Callable[[], object]] = []
        self._log_time: LogTime | None = None
        self._follow_at = 0  # the uptime, in milliseconds, at which _log_time is next compared with the host's
        self._lease_page = PageReader(config.folder)
        self._as_of = -inf  # all that was committed before this boottime(), in seconds, is known to be applied here

    @property
    def origin(self) -> Origin:
        """The origin under which this process numbers its requests."""
        return self.request_sender.origin

    @property
    def readers(self) -> ReaderPool:
        """The read-only connections to this node's file. The first access opens the node if necessary."""
        return self._backends.readers

    @property
    def hosting(self) -> bool:
        """Whether this process hosts the node at the moment."""
        return self._backends.hosting

    @property
    def closed(self) -> bool:
        """Whether :meth:`close` was called."""
        return self._backends.closed

    def ordered(self) -> ProcessNode:
        """Return a second handle on the same node, for one thread whose writes must take effect in order.

        The handle has its own origin, so none of its requests is executed after a later one. The handle is closed
        together with this object.
        """
        if self._ordered is None:
            self._ordered = ProcessNode(self.config, self._backends)
        return self._ordered

    def backend(self, deadline: float | None = None) -> Backend:
        """Return the hosted or attached node.

        Raises OperationalError if the node cannot be opened, and Unavailable if the deadline passes first.
        """
        return self._backends.current(deadline)

    def _call(self, call: Callable[[Backend, float], T], timeout: float) -> T:
        return self._backends.call_idempotent(call, monotonic() + timeout)

    def submit(
        self,
        statement: Statement,
        pragmas: Mapping[str, int],
        *,
        solo: bool,
        timeout: float,
        definitions: int | None = None,
        fences: Sequence[Fence] = (),
        access: Access = ANY_TABLE,
    ) -> Result:
        encode = self.request_sender.encoder(
            (statement,), None, pragmas, solo=solo, definitions=definitions, fences=fences
        )
        outcome = self.request_sender.settle(encode, solo=solo, deadline=monotonic() + timeout, access=access)
        if outcome.result is None:
            raise OperationalError(LOST)
        return outcome.result

    def submit_groups(
        self,
        statements: Sequence[Statement],
        groups: Sequence[int],
        *,
        timeout: float,
        definitions: int | None,
        fences: Sequence[Fence] = (),
        access: Access = ANY_TABLE,
    ) -> list[list[Answer]]:
        encode = self.request_sender.encoder(
            statements, None, {}, solo=False, definitions=definitions, groups=groups, fences=fences
        )
        outcome = self.request_sender.settle(encode, solo=False, deadline=monotonic() + timeout, access=access)
        if outcome.groups is None:
            raise OperationalError(LOST)
        return outcome.groups

    def request_lock(self, request: LockRequest, *, timeout: float, claim: bytes | None = None) -> tuple[int, str]:
        sent = SentLockRequest(request)
        deadline = monotonic() + timeout
        outcome = self.request_sender.settle(lambda _id, _low_water: sent, solo=False, deadline=deadline, lease=claim)
        assert outcome.result is not None
        token, who = outcome.result.rows[0]
        return int(token or 0), str(who)

    def begin(
        self,
        pragmas: Mapping[str, int],
        *,
        reason: str,
        timeout: float,
        nowait: bool = False,
        allowance: LockTimeouts = UNLIMITED,
        author: Author = NOBODY,
    ) -> ProcessSession:
        deadline = monotonic() + timeout

        def begin(backend: Backend, left: float) -> BackendSession:
            return backend.begin(
                pragmas, reason=reason, timeout=left, nowait=nowait, timeouts=allowance, author=author
            )

        with tracing.span(tracing.LEASE_WAIT, self.config):
            if nowait and not self.origin.opened:
                # Registering the origin waits for as long as another transaction holds the write lease, but NOWAIT
                # must fail at once in that case. So first take the write lock and release it, as a test. The
                # registration cannot be left to COMMIT, since it would then wait for this transaction's own lease.
                self._backends.call_idempotent(begin, deadline).rollback()
            self.request_sender.need_origin(deadline)
            return ProcessSession(
                self._backends, self.request_sender, self._backends.call_idempotent(begin, deadline), pragmas
            )

    def require_content(self) -> None:
        """Wait until a new node has caught up with its cluster for the first time, or raise Unavailable.

        Return at once if this process has already been permitted to read.
        """
        if self._backends.may_read:
            return
        deadline = monotonic() + self.config.timeout
        backend = self.backend(deadline)
        try:
            backend.require_content(timeout=left(deadline))
        except Unavailable:
            raise
        except OperationalError:
            pass  # the host has ended; the read itself checks again

    def read_barrier(self, *, timeout: float) -> None:
        self._call(lambda backend, left: backend.read_barrier(timeout=left), timeout)

    def await_current(self, *, timeout: float, may_lag: bool = False) -> bool:
        # The host publishes its read lease in a page of shared memory. If that suffices, the host is not called.
        lags = not self._lease_page.is_current()
        if not lags or (may_lag and self._lease_page.is_current(may_lag=True)):
            self._backends.note("current_by_lease")
            return lags

        def ask(backend: Backend, left: float) -> tuple[int, float]:
            """Return the page's key, and an upper bound of the seconds by which the host's clock is ahead."""
            before = boottime()
            key, host_time = backend.leasing_barrier(timeout=left)
            return key, host_time - before

        self._lease_page.trust(*self._call(ask, timeout))
        self._backends.note("current_by_leader")
        return False

    def limit_staleness(self, limit: float, *, timeout: float) -> None:
        """Wait until this node has applied every entry that was committed more than ``limit`` seconds ago.

        The host's last answer is cached, so most reads need no call to the host.
        """
        now = boottime()
        if now - self._as_of > limit * REFRESH_SHARE:
            age = self._call(lambda backend, left: backend.staleness(limit, timeout=left), timeout)
            self._as_of = max(self._as_of, now - age)

    def reach(self, lineage: bytes, version: int, *, timeout: float) -> bool:
        return self._call(lambda backend, left: backend.reach(lineage, version, timeout=left), timeout)

    def wait_for_entry(self, index: int, *, timeout: float) -> int:
        return self._call(lambda backend, left: backend.wait_for_entry(index, timeout=left), timeout)

    def lock_rows(self, call: LockCall, patience: float, *, timeout: float) -> LockAnswer:
        def ask(backend: Backend, left: float) -> Sequence[Any]:
            return backend.lock_rows(call, patience, timeout=left)

        try:
            answer = self._backends.recheck_before_read(ask(self.backend(monotonic() + timeout), timeout))
        except HostLost:  # start a new timeout, since the wait for rows may have used up the first one
            answer = self._call(ask, timeout)
        return LockAnswer.decode(answer)

    def _next_to_yield(self, watcher: str, seconds: float) -> str:
        return self._backends.call_idempotent(
            lambda backend, left: backend.next_to_yield(watcher, timeout=left), monotonic() + seconds
        )

    def _renew_row_locks(self, owners: Sequence[Owner], term: int, seconds: float) -> Renewed:
        return self.backend().renew_row_locks(owners, term, timeout=seconds)

    def commit_write_set(
        self,
        statements: Sequence[Statement],
        pragmas: Mapping[str, int],
        *,
        timeout: float,
        fences: Sequence[Fence],
        access: Access,
        preconditions: Preconditions,
    ) -> None:
        sender = self.request_sender
        solo = pragmas.get("foreign_keys", 1) == 0
        encode = sender.encoder(statements, None, pragmas, solo=solo, fences=fences, preconditions=preconditions)
        sender.settle(encode, solo=solo, deadline=monotonic() + timeout, access=access)

    def kept_waiting(self, transaction: str, *, sent: bool) -> float:
        request = getattr(self.request_sender.latest, "request", b"") if sent else b""
        backend = self._backends.existing  # open none for this: a new host has no record of the transaction
        return 0.0 if backend is None else backend.kept_waiting(transaction, request)

    def claim_backup(self, name: bytes, *, timeout: float) -> None:
        """Record that the backup ``name`` belongs to this database, and wait until the record is applied here."""
        self._call(lambda backend, left: backend.claim_backup(name, timeout=left), timeout)

    def restore(self, path: Path, *, timeout: float, on_progress: Callable[[int], object] = lambda _: None) -> bytes:
        """Replace the whole cluster's content with a file that :func:`~..sqlite.replay.restoring.prepare` made.

        Return the new lineage once the restore is applied on this node. Each part of the file may take ``timeout``
        seconds, and ``on_progress`` is called with the number of bytes sent. Nothing changes until all parts are
        sent.

        Raises Unavailable or LeaseTimeout (certainly not restored), OperationalError (the file is not fit to be
        restored), CommitOutcomeUnknown, and OSError.
        """
        lineage = os.urandom(16)
        sent = send_file(path, lineage, on_progress)
        try:
            self.request_sender.settle(lambda _id, _low_water: sent, solo=True, deadline=monotonic() + timeout)
        except StatementError as error:
            raise OperationalError(f"nothing was restored: {error}") from error
        return lineage

    def status(self) -> NodeStatus:
        """Return the node's status, including the ids of the attached processes."""
        return self._backends.status(self.config.timeout)

    def log_time(self, *, writes: bool = False) -> int:
        """Return the current log time, which is approximately what `raftsqlite_time()` would return now.

        After a restart of the machine, this waits until the node has learned the cluster's time. With ``writes``, the
        process first registers its origin through the log, and the result is no earlier than that entry. Raises like
        :meth:`status`.
        """
        if writes:
            self.request_sender.need_origin(monotonic() + self.config.timeout)
        clock = self._log_time
        if clock is None:
            begun = wait_for_log_time(self.config, self.status)
            clock = self._log_time = LogTime(lambda: max(begun, self._newest_time()))
        if (elapsed := uptime()) >= self._follow_at:
            self._follow_at = elapsed + FOLLOW_INTERVAL_MS
            clock.advance(host_time(self.config.folder))
        return clock.now()

    def _newest_time(self) -> int:
        reader = self.readers.acquire()
        try:
            return read_time(reader)
        finally:
            self.readers.release(reader)

    def figures(self) -> dict[str, Any]:
        """Send this process's counts to the host, and return the metrics of the whole node."""
        self._backends.flush_notes()
        return self._call(lambda backend, _left: backend.figures(), self.config.timeout)

    def note(self, what: str, count: int = 1) -> None:
        self._backends.note(what, count)

    def close(self) -> None:
        """Stop hosting, or detach. Idempotent, and without effect in a forked child.

        The callbacks in ``before_close`` run first, while the node still works.
        """
        if self._backends.mine:
            while self.before_close:
                self.before_close.pop()()
            self.renewals.close()
            self.watcher.close()
            self._lease_page.close()
            self._backends.close(self._close_origins)

    def _close_origins(self, backend: Backend) -> None:
        for node in (self, self._ordered):
            if node is not None and node.origin.opened:
                backend.close_origin(node.origin.id)


class ProcessSession:
    """A :class:`~django_raftsqlite.core.node.api.WriteSession` that wraps a backend's session.

    The COMMIT is resent through the next backend if the host is lost.
    """

    def __init__(
        self, backends: Backends, request_sender: RequestSender, session: BackendSession, pragmas: Mapping[str, int]
    ) -> None:
        self._backends = backends
        self._request_sender = request_sender
        self._session = session
        self._pragmas = pragmas
        self.claim = session.claim
        self.meets_locks = session.meets_locks

    @property
    def base(self) -> Base:
        return self._session.base

    def execute(self, command: Command) -> Result:
        (result,) = self.repeat([command])
        if isinstance(result, StatementError):
            raise result
        return result

    def repeat(self, commands: Sequence[Command]) -> list[Result | StatementError]:
        return self._session.repeat(commands)

    def resume(self) -> None:
        self._session.resume()

    def allow(self, timeouts: LockTimeouts) -> None:
        self._session.allow(timeouts)

    def yield_lock(self) -> Urgency:
        return self._session.yield_lock()

    @property
    def in_transaction(self) -> bool:
        return self._session.in_transaction

    def commit(
        self,
        statements: Sequence[Statement],
        *,
        timeout: float,
        fences: Sequence[Fence] = (),
        access: Access = ANY_TABLE,
        **fields: Any,
    ) -> None:
        session = self._session
        pragmas = self._pragmas
        solo = pragmas.get("foreign_keys", 1) == 0
        encode = self._request_sender.encoder(statements, session.base, pragmas, solo=solo, fences=fences, **fields)
        try:
            self._request_sender.settle(
                encode, solo=solo, deadline=monotonic() + timeout, session=session, fenced=bool(fences), access=access
            )
        except (StatementError, Moved):
            raise
        except NeedsDryRun:
            raise LeaseLost("another transaction got row locks meanwhile") from None
        except BaseException:
            session.rollback()  # ends the session, even if the COMMIT never reached it
            raise

    def rollback(self) -> None:
        if self._backends.mine:
            self._session.rollback()
