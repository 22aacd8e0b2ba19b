"""A process's share of a node: what its connections read and write through, whichever process hosts the node."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from math import inf
from pathlib import Path
from typing import Any

from ..common.clock import boottime, monotonic
from ..exceptions import OperationalError, Unavailable
from ..sqlite.entry import Answer, Base, Fence, Result, Statement
from ..sqlite.errors import StatementError
from ..sqlite.file.readers import ReaderPool
from ..sqlite.replay.locks import LockRequest, SentLockRequest
from ..sqlite.replay.restoring import send_file
from ..sqlite.tables import read_time
from .api import NOBODY, UNLIMITED, Allowance, Author, Backend, BackendSession, Moved, NodeConfig
from .backends import Backends, left
from .cluster.staleness import REFRESH_SHARE
from .exactly_once import Origin, RequestSender
from .start.clock_file import host_time
from .status_types import NodeStatus
from .telemetry import tracing
from .telemetry.clocks import LogTime, uptime
from .watcher import TurnWatcher

LOST = "the write was committed, but its rows (over 64 KiB) were lost with the leader that first sent it"
FOLLOW_INTERVAL_MS = 250
"""Milliseconds between two looks at the host's clock."""


class ProcessNode:
    """This process's share of a node: it stays the same object while hosts come and go. A Node.

    What is asked goes to one of its ``backends`` (by default, :class:`.backends.Backends` of its own); what is
    written goes through ``settling``. Thread-safe: all else that it has is the newest moment that a read is known to
    be as new as, and where threads race for it, an older one only costs another question.
    """

    def __init__(self, config: NodeConfig, backends: Backends | None = None) -> None:
        self.config = config
        self._backends = Backends(config) if backends is None else backends
        self.request_sender = RequestSender(config, self._backends)
        self.watcher = TurnWatcher(self._backends)
        self._ordered: ProcessNode | None = None
        self.before_close: list[Callable[[], object]] = []
        self._log_time: LogTime | None = None
        self._follow_at = 0
        self._as_of = -inf  # the newest moment of which it is known that all committed before it is applied

    @property
    def origin(self) -> Origin:
        """The origin under which this process numbers its requests."""
        return self.request_sender.origin

    @property
    def readers(self) -> ReaderPool:
        """Read-only connections to this node's file; opens the node if nobody has yet."""
        return self._backends.readers

    @property
    def hosting(self) -> bool:
        """Whether this process hosts the node (a snapshot)."""
        return self._backends.hosting

    @property
    def closed(self) -> bool:
        """Whether :meth:`close` was called."""
        return self._backends.closed

    def ordered(self) -> ProcessNode:
        """See Node. It has an origin of its own: what that has numbered is not executed after what it numbers next.

        It is closed with this one.
        """
        if self._ordered is None:
            self._ordered = ProcessNode(self.config, self._backends)
        return self._ordered

    def backend(self, deadline: float | None = None) -> Backend:
        """Return the hosted or attached node. Raises OperationalError if there is none, and Unavailable if it takes
        too
        long.
        """
        return self._backends.current(deadline)

    def submit(
        self,
        statement: Statement,
        pragmas: Mapping[str, int],
        *,
        solo: bool,
        timeout: float,
        definitions: int | None = None,
        fences: Sequence[Fence] = (),
    ) -> Result:
        """See Node."""
        encode = self.request_sender.encoder(
            (statement,), None, pragmas, solo=solo, definitions=definitions, fences=fences
        )
        outcome = self.request_sender.settle(encode, solo=solo, deadline=monotonic() + timeout)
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
    ) -> list[list[Answer]]:
        """See Node."""
        encode = self.request_sender.encoder(
            statements, None, {}, solo=False, definitions=definitions, groups=groups, fences=fences
        )
        outcome = self.request_sender.settle(encode, solo=False, deadline=monotonic() + timeout)
        if outcome.groups is None:
            raise OperationalError(LOST)
        return outcome.groups

    def request_lock(self, request: LockRequest, *, timeout: float, claim: bytes | None = None) -> tuple[int, str]:
        """See Node."""
        sent, deadline = SentLockRequest(request), monotonic() + timeout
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
        allowance: Allowance = UNLIMITED,
        author: Author = NOBODY,
    ) -> Session:
        """See Node."""
        deadline = monotonic() + timeout

        def begin(backend: Backend, left: float) -> BackendSession:
            return backend.begin(
                pragmas, reason=reason, timeout=left, nowait=nowait, allowance=allowance, author=author
            )

        with tracing.span(tracing.LEASE_WAIT, self.config):
            return self._begin(begin, deadline, pragmas, nowait=nowait)

    def _begin(
        self,
        begin: Callable[[Backend, float], BackendSession],
        deadline: float,
        pragmas: Mapping[str, int],
        *,
        nowait: bool,
    ) -> Session:
        if nowait and not self.origin.opened:
            # To open it may take as long as the lease is another's, which is to be told at once. And COMMIT could not
            # open it: that waits for the lease to end.
            self._backends.call_idempotent(begin, deadline).rollback()
        self.request_sender.need_origin(deadline)
        return Session(self._backends, self.request_sender, self._backends.call_idempotent(begin, deadline), pragmas)

    def require_content(self) -> None:
        """See Backend. A process that has read need not ask."""
        if self._backends.may_read:
            return
        deadline = monotonic() + self.config.timeout
        backend = self.backend(deadline)
        try:
            backend.require_content(timeout=left(deadline))
        except Unavailable:
            raise
        except OperationalError:
            pass  # the host has ended, or is of a release that lacks the call; the read itself will ask again

    def read_barrier(self, *, timeout: float) -> None:
        """See Node."""
        self._backends.call_idempotent(
            lambda backend, left: backend.read_barrier(timeout=left), monotonic() + timeout
        )

    def limit_staleness(self, limit: float, *, timeout: float) -> None:
        """See Node. The backend's last answer is kept, so that most reads ask nobody."""
        asked = boottime()
        if asked - self._as_of > limit * REFRESH_SHARE:
            deadline = monotonic() + timeout
            age = self._backends.call_idempotent(
                lambda backend, left: backend.staleness(limit, timeout=left), deadline
            )
            self._as_of = max(self._as_of, asked - age)

    def reach(self, lineage: bytes, version: int, *, timeout: float) -> bool:
        """See Node."""
        deadline = monotonic() + timeout
        return self._backends.call_idempotent(
            lambda backend, left: backend.reach(lineage, version, timeout=left), deadline
        )

    def wait_for_entry(self, index: int, *, timeout: float) -> int:
        """See Backend."""
        deadline = monotonic() + timeout
        return self._backends.call_idempotent(
            lambda backend, left: backend.wait_for_entry(index, timeout=left), deadline
        )

    def claim_backup(self, name: bytes, *, timeout: float) -> None:
        """See Backend."""
        deadline = monotonic() + timeout
        self._backends.call_idempotent(lambda backend, left: backend.claim_backup(name, timeout=left), deadline)

    def restore(self, path: Path, *, timeout: float, told: Callable[[int], object] = lambda _: None) -> bytes:
        """Put the content of a file that :func:`~..sqlite.replay.restoring.prepare` made in the place of the whole group's.

        Returns when that is applied here: the lineage that began with it. Every part of the file may take ``timeout``
        seconds; ``told`` hears how many bytes were sent. Until all are, nothing has changed. Raises Unavailable,
        LeaseTimeout (surely not restored), OperationalError (not fit to be restored), CommitOutcomeUnknown, OSError.
        """
        lineage = os.urandom(16)
        sent = send_file(path, lineage, told)
        try:
            self.request_sender.settle(lambda _id, _low_water: sent, solo=True, deadline=monotonic() + timeout)
        except StatementError as error:
            raise OperationalError(f"nothing was restored: {error}") from error
        return lineage

    def status(self) -> NodeStatus:
        """See Node; with the process ids that are attached."""
        return self._backends.status(self.config.timeout)

    def log_time(self, *, writes: bool = False) -> int:
        """What `raftsqlite_time()` would give about now; see :class:`~.telemetry.clocks.LogTime`. Raises as status.

        ``writes``: not less than when this process first wrote. A node whose machine was restarted lags behind
        the group's time until it hears from another member.
        """
        if writes:
            self.request_sender.need_origin(monotonic() + self.config.timeout)
        clock = self._log_time
        if clock is None:
            begun = int(self.status().get("log_time", 0))  # a host of an older release does not tell it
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
        """See Node; this process's own counts are reported first."""
        self._backends.flush_notes()
        return self._backends.call_idempotent(
            lambda backend, _left: backend.figures(), monotonic() + self.config.timeout
        )

    def note(self, what: str, count: int = 1) -> None:
        """See Node. The host gets it within seconds."""
        self._backends.note(what, count)

    def close(self) -> None:
        """Stop hosting, or detach; idempotent. In a forked child it does nothing.

        What is in ``before_close`` is called first, while everything still works.
        """
        if self._backends.mine:
            while self.before_close:
                self.before_close.pop()()
            self.watcher.close()
            self._backends.close(self._close_origins)

    def _close_origins(self, backend: Backend) -> None:
        for node in (self, self._ordered):
            if node is not None and node.origin.opened:
                backend.close_origin(node.origin.id)


class Session:
    """A :class:`~django_raftsqlite.node.api.WriteSession`: a backend's, whose COMMIT survives that backend."""

    def __init__(
        self, backends: Backends, request_sender: RequestSender, session: BackendSession, pragmas: Mapping[str, int]
    ) -> None:
        self._backends = backends
        self._request_sender = request_sender
        self._session = session
        self._pragmas = pragmas

    @property
    def base(self) -> Base:
        """See WriteSession."""
        return self._session.base

    @property
    def claim(self) -> bytes:
        """See WriteSession."""
        return self._session.claim

    def execute(self, statement: Statement) -> Result:
        """See WriteSession."""
        return self._session.execute(statement)

    def repeat(self, statements: Sequence[Statement]) -> list[Result | StatementError]:
        """See WriteSession."""
        return self._session.repeat(statements)

    def resume(self) -> None:
        """See WriteSession."""
        self._session.resume()

    def allow(self, allowance: Allowance) -> None:
        """See WriteSession."""
        self._session.allow(allowance)

    def step_aside(self) -> None:
        """See WriteSession."""
        self._session.step_aside()

    @property
    def in_transaction(self) -> bool:
        """See WriteSession."""
        return self._session.in_transaction

    def commit(self, statements: Sequence[Statement], *, timeout: float, fences: Sequence[Fence] = ()) -> None:
        """See WriteSession."""
        session, pragmas = self._session, self._pragmas
        solo = pragmas.get("foreign_keys", 1) == 0
        encode = self._request_sender.encoder(statements, session.base, pragmas, solo=solo, fences=fences)
        try:
            self._request_sender.settle(encode, solo=solo, deadline=monotonic() + timeout, session=session)
        except (StatementError, Moved):
            raise
        except BaseException:
            session.rollback()  # it is over, also where it was never asked to commit
            raise

    def rollback(self) -> None:
        """See WriteSession."""
        if self._backends.mine:
            self._session.rollback()
