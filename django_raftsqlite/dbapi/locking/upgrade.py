"""The wait for the row locks that members of release 0.8.0 publish, while a cluster is being upgraded.

Until all members have the lock manager, a transaction of this release begins to write only when no request has such
locks. Meanwhile it publishes the record of a waiting migration, behind which the older members' new transactions
queue. It waits for a long job only if it meets one of that job's rows.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Any

from ...common.clock import monotonic
from ...exceptions import CommitOutcomeUnknown, HostLost
from ...node.api import LeaseLost, Moved, Node, WriteSession
from ...node.messages.locks import Owner
from ...sqlite.entry import RowClaimChange, RowLock, Statement, pack, unpack
from ...sqlite.lock_modes import HASHED, LOCKED, WHOLE, conflicts
from ...sqlite.replay.locks import LockAction
from ...sqlite.replay.row_locks import PUBLISH, READ, claim_request, decode_record, read_holders
from ...sqlite.replay.write_sets import row_hash
from ..errors import borrowed
from .owner import still_locked

DRAIN_SECONDS = 3.0
"""The time for which new transactions are kept out. They then pass, until the remaining holders have ended."""
JOB_SECONDS = 3.0
"""The age from which a transaction counts as a job, for whose end others must not wait."""
_POLL_SECONDS = 0.1


def begin_without_old_locks(
    node: Node, begin: Callable[[], WriteSession], owner: Owner, until: float, *, passes_jobs: bool
) -> tuple[WriteSession, list[Any]]:
    """Call ``begin`` until a session meets no locks but those of jobs. Return it with the jobs' records."""
    name, timeout, release = owner.name, node.config.timeout, claim_request(LockAction.RELEASE, owner.name)
    is_outlasted = False
    while True:
        session, is_ready = begin(), False
        try:
            with suppress(Moved, LeaseLost, HostLost, CommitOutcomeUnknown):
                rows: Any = session.execute(Statement(READ, None, 0, 0)).rows
                jobs = [unpack(record) for _, record in rows if decode_record(record).tables]
                if all(passes_jobs and (is_outlasted or time.time() - each[7] > JOB_SECONDS) for each in jobs):
                    if name in dict(rows):
                        node.request_lock(release, timeout=timeout, claim=session.claim)
                        session.resume()
                    is_ready = True
                    return session, jobs
                where = node.config.address, owner.process, owner.thread, name, time.time() - owner.age
                record = pack(({}, ("", WHOLE, LOCKED), session.base.version, *where, owner.statement))
                session.execute(write := Statement(PUBLISH, (name, record), 0, 0))
                session.commit([write], timeout=timeout, row_claim=RowClaimChange(name, keep=True))
        finally:
            if not is_ready:
                session.rollback()
        if holders := _await_end(node, None, min(monotonic() + DRAIN_SECONDS, until)):
            with suppress(LeaseLost, CommitOutcomeUnknown):
                node.request_lock(release, timeout=timeout)
            holders, is_outlasted = [] if passes_jobs else _await_end(node, holders, until), True
        if monotonic() >= until:
            raise still_locked(f"a member of an older release ({', '.join(holders) or 'several transactions'})")


def is_locked_by(record: Any, lock: RowLock) -> bool:
    """Return whether a job's record excludes a lock. Its keys are all hashes, and a segment counts as its table."""
    held = record[0].get(lock.table, {})
    key = 1 + (lock.key - HASHED if lock.key >= HASHED else row_hash(("", lock.key)))
    modes = [*held.values()] if lock.key == WHOLE else [held.get(key, 0), held.get(WHOLE, 0)]
    modes += [mode for segments in record[10:] for _, mode in segments.get(lock.table, ())]
    return any(mode & conflicts(lock.mode) for mode in modes)


def _await_end(node: Node, only: Collection[str] | None, until: float) -> list[str]:
    """Wait until all holders of locks have ended, or ``only`` some. Return those that remain."""
    index = 0
    while True:
        with borrowed(node.readers) as reader:
            records = read_holders(reader).items()
        holders = [name for name, record in records if record.tables and (only is None or name in only)]
        if not holders or monotonic() >= until:
            return holders
        index = node.wait_for_entry(index, timeout=_POLL_SECONDS)
