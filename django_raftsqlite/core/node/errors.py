"""Conversion of outcomes, refusals and timeouts into exceptions for the caller."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping

from ..exceptions import (
    CommitOutcomeUnknown,
    Error,
    HostLost,
    LeaseTimeout,
    LockLost,
    OperationalError,
    Unavailable,
    WriteAborted,
)
from ..raft.config import RaftView
from ..sqlite.entry import Outcome, Status
from ..sqlite.errors import StatementError
from .api import Conflict, Ended, LeaseLost, NeedsDryRun
from .cluster.health import RequestRefused
from .cluster.leader import waits_for_copies
from .integrity.suspect import unavailable as suspect


def raise_unless_done(outcome: Outcome) -> None:
    """Raise the exception that corresponds to a request's outcome, unless the status is DONE.

    Raises StatementError, LeaseLost, LockLost, WriteAborted, Unavailable, OperationalError or CommitOutcomeUnknown.
    """
    match outcome.status:
        case Status.DONE:
            return
        case Status.ERROR:
            raise StatementError(outcome.code, outcome.message)
        case Status.CONFLICT:
            raise Conflict(outcome.message)
        case Status.REPLAY_DIFFERS:
            raise OperationalError(
                "the transaction was rolled back on all nodes: its replay gave different results from its first run "
                f"({outcome.message or 'no details'})"
            )
        case Status.NEEDS_DRY_RUN:
            raise NeedsDryRun
        case Status.FENCED:
            raise LockLost(f"the transaction was rolled back: {outcome.message}")
        case Status.ABORTED:
            raise WriteAborted(outcome.message)
        case Status.INCOMPLETE:
            raise Unavailable(
                "the transaction was not committed, because some of its parts were missing when its turn came "
                f"({outcome.message}): this process was stalled for minutes. It can be retried",
                "too slow",
            )
        case Status.REFUSED:
            raise CommitOutcomeUnknown(
                "the cluster no longer knows this process's requests (it was idle or stopped for too long): the "
                "write may or may not have been committed"
            )


def of_refusal(refused: RequestRefused, view: RaftView, address: str, busy: object = None) -> Error | LeaseLost:
    """Return the error for a request that the leader or this node refused, and that is certainly not in the log."""
    if refused.reason in _OF_THIS_NODE:
        return _OF_THIS_NODE[refused.reason](str(refused))
    match refused.reason:
        case "locked":
            return LeaseTimeout(str(refused) + _busy_with(busy))
        case "full":
            return Unavailable(str(refused), "full")
        case "conflict":
            return LeaseLost(str(refused))
        case _:
            return unavailable(str(refused), view, address, busy)


def stuck(why: object) -> Unavailable:
    """Return the error for a request that must fail because this node cannot apply its next log entry."""
    return Unavailable(f"this node is stuck, and keeps retrying: {why}", "stuck")


def _failed(why: str) -> Unavailable:
    return Unavailable(f"this node stopped itself: {why}", "failed")


_OF_THIS_NODE: Mapping[str, Callable[[str], Error]] = {
    "stopped": HostLost,
    "suspect": suspect,
    "stuck": stuck,
    "failed": _failed,
    "ended": Ended,
}


def locked(holder: str, busy: object = None) -> LeaseTimeout:
    """Return the error for a write lease that was not granted in time."""
    return LeaseTimeout(f"database is locked: the write lock is held by {holder}{_busy_with(busy)}")


def unavailable(
    what: str, view: RaftView, address: str, busy: object = None, lacking: Collection[str] = ()
) -> Unavailable:
    """Return the Unavailable error for a timeout. The message is ``what``, followed by the likely cause.

    ``view`` and ``address`` are this node's. ``busy`` is the long statement that occupies this node or the leader, if
    any. ``lacking`` lists the members that need a copy of the database before anything can be committed.
    """
    if view.role == "failed":
        return Unavailable(f"{what}: this node stopped itself: {view.reason}", "failed")
    if view.waiting:
        why = view.problem or "it is asking to join"
        return Unavailable(f"{what}: the cluster has not admitted this node yet ({why})", "no quorum")
    voters = view.members.voters
    reachable = voters & {*view.connected, address}
    if voters and not view.members.quorum(reachable):
        why = (
            f"{len(reachable)} of {len(voters)} voters are "
            f"reachable{'; ' if view.problem else ''}{view.problem or ''}"
        )
        return Unavailable(f"{what}: no quorum ({why})", "no quorum")
    if view.leader is None:
        why = f" ({view.problem})" if view.problem else ""
        return Unavailable(f"{what}: no leader is known at the moment{why}", "no leader")
    why = waits_for_copies(lacking) if lacking else f"too slow (the leader is {view.leader}){_busy_with(busy)}"
    return Unavailable(f"{what}: {why}", "too slow")


def unknown(why: object, busy: object = None, lacking: Collection[str] = ()) -> CommitOutcomeUnknown:
    """Return the error for a request that was sent but got no answer.

    ``busy`` is the long statement that occupies this node or the leader, if any. ``lacking`` lists the members that
    need a copy of the database before anything can be committed.
    """
    if lacking:
        why = f"{why}; {waits_for_copies(lacking)}"
    return CommitOutcomeUnknown(
        f"the outcome of this write is unknown ({why}{_busy_with(busy)}): it may or may not have been committed, "
        "and could be committed later"
    )


def _busy_with(busy: object) -> str:
    return "" if busy is None else f"; a long statement is being applied ({busy})"
