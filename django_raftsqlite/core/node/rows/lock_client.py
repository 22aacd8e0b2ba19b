"""A node's side of the lock manager: it passes requests and renewals to the leader, and knows their owners."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import islice

from ...common.clock import monotonic
from ...common.timing import ROW_LOCK_EXPIRY_SECONDS
from ..messages.locks import ID_LENGTH, Action, LockAnswer, LockCall, Owner, Reply
from ..messages.members import Resent, RowsAnswer, RowsCall, RowsRenewal, ToLeader
from ..threads import Latch

REMEMBERED = 1000
"""How many ended owners ``LockClient.over`` keeps. The oldest are forgotten first."""
COMMITTED = LockAnswer(Reply.GRANTED, text="is committed")
RELEASED = LockAnswer(Reply.GRANTED, text="was rolled back")


class PendingCall(Latch[LockAnswer | Exception]):
    """A request to the lock manager, on which a caller's thread waits.

    ``notice`` is the leader's latest interim answer (WAITING or DEFERRED), which says what the request waits for.
    """

    __slots__ = ("call", "notice")

    def __init__(self, call: LockCall) -> None:
        super().__init__()
        self.call = call
        self.notice: LockAnswer | None = None


@dataclass(slots=True)
class OpenOwner:
    """A transaction of this node that may have row locks.

    ``heard`` is the monotonic time of its last request or renewal. ``owner.age`` was its age at that time.
    """

    owner: Owner
    heard: float
    is_committing: bool = False


class LockClient:
    """The sender of this node's requests about row locks. Each is sent again to every new leader.

    ``term`` is that of the last known leader. ``has_locks`` says whether any transaction of the cluster may have row
    locks while this node holds the write lease. ``over`` has the last answer for each owner that has ended.

    Owned by the loop thread. Any thread may read those attributes, and call :meth:`finish_commit`.
    """

    def __init__(self, send: Callable[[ToLeader], bool]) -> None:
        self._send = send
        self._started = monotonic()
        self._pending: dict[tuple[str, int], PendingCall] = {}
        self._polls: list[Latch[bool]] = []
        self.owners: dict[str, OpenOwner] = {}
        self.over: dict[str, LockAnswer] = {}
        self.term = 0
        self.has_locks = False

    def request(self, pending: PendingCall) -> None:
        """Send a request to the leader."""
        call = pending.call
        name = pending.call.owner.name
        if call.action is Action.RELEASE:
            self._close(name, RELEASED)
        elif lost := self.lost(name):
            pending.set(lost)
            return
        elif call.action is not Action.LIST:
            self._hear(call.owner)
        self._pending[name, call.number] = pending
        self._send(RowsCall(type="node.rows_call", call=call))

    def renew(self, owners: Sequence[Owner], term: int, poll: Latch[bool]) -> None:
        """Renew the locks of ``owners``, and keep ``poll`` for news that their process must act on.

        ``term`` is the leader's term as that process knows it. ``poll`` is set when there is another leader, to which
        the locks must be reported, or when locks are lost.
        """
        for owner in owners:
            self._hear(owner)
        if names := [owner.name for owner in owners]:
            self._send(RowsRenewal(type="node.rows_renewal", owners=names, ended=[]))
        self._polls = [*(each for each in self._polls if not each.decided), poll]
        if self.term not in {0, term} or any(map(self.lost, names)):
            poll.set(True)

    def lost(self, name: str) -> LockAnswer | None:
        """Return the answer that says why an owner has lost its locks, if it has. Any thread."""
        answer = self.over.get(name)
        return None if answer is None or answer.reply is Reply.GRANTED else answer

    def _hear(self, owner: Owner) -> None:
        if (known := self.owners.get(owner.name)) is not None:
            known.heard = monotonic()
            known.owner = owner
        elif owner.name not in self.over:
            self.owners[owner.name] = OpenOwner(owner, monotonic())

    def _close(self, name: str, answer: LockAnswer) -> None:
        self.over.setdefault(name, answer)
        self.owners.pop(name, None)

    def on_answer(self, _peer: str, message: RowsAnswer) -> None:
        name = str(message["owner"])
        answer = LockAnswer.decode(message["answer"])
        if answer.term not in {0, self.term}:
            return  # the sender no longer leads, and the request has gone to the new leader
        self.has_locks = not answer.is_idle
        if answer.reply is Reply.LOST:
            self._lose(name, answer)
        elif (pending := self._pending.get((name, answer.number))) is not None:
            if answer.reply in {Reply.WAITING, Reply.DEFERRED}:
                pending.notice = answer
            else:
                self._pending.pop((name, answer.number)).set(answer)

    def _lose(self, name: str, answer: LockAnswer) -> None:
        self._close(name, answer)
        for key in [key for key in self._pending if key[0] == name]:
            self._pending.pop(key).set(self.lost(name) or answer)
        self._end_polls()

    def _end_polls(self) -> None:
        while self._polls:
            self._polls.pop().set(True)

    def on_leader(self, term: int) -> Resent:
        """Resend the requests to a new or reconnected leader. Return what it must know about this node's owners."""
        self.has_locks = self.has_locks or bool(self.owners)
        self.term = term
        self._end_polls()
        for pending in list(self._pending.values()):
            pending.notice = None
            if not pending.decided:
                self._send(RowsCall(type="node.rows_call", call=pending.call))
        # A new host learns of open transactions only from their requests and renewals. Its list is complete once it
        # has run for so long that any other transaction's locks would have expired.
        knows_all = monotonic() - self._started > ROW_LOCK_EXPIRY_SECONDS
        return Resent(type="node.told", owners=list(self.owners), knows_all=knows_all)

    def refuse(self, error: Exception) -> None:
        """End all waits, because this node accepts no requests."""
        while self._pending:
            self._pending.popitem()[1].set(error)
        self._end_polls()

    def tick(self) -> None:
        """Forget abandoned requests, silent owners and old answers."""
        self._pending = {key: pending for key, pending in self._pending.items() if not pending.decided}
        oldest = monotonic() - 2 * ROW_LOCK_EXPIRY_SECONDS
        for name, known in list(self.owners.items()):
            if known.heard < oldest or name in self.over:
                self.owners.pop(name, None)
        for name in list(islice(self.over, max(len(self.over) - REMEMBERED, 0))):
            del self.over[name]

    # ---- COMMIT and `raft end` exclude each other

    def begin_commit(self, name: str) -> str | None:
        """Record that the owner's COMMIT is about to be sent, and return None.

        If an operator has ended the transaction, return the reason instead. The COMMIT must then not be sent.
        """
        if (lost := self.lost(name)) is not None:
            return lost.text if lost.reply is Reply.ENDED else None
        self.owners.setdefault(name, OpenOwner(Owner(name), monotonic())).is_committing = True
        return None

    def finish_commit(self, name: str, *, is_committed: bool) -> None:
        """Note that a COMMIT has succeeded, or has certainly failed."""
        if is_committed:
            self._close(name, COMMITTED)
        elif (known := self.owners.get(name)) is not None:
            known.is_committing = False

    def find(self, transaction: str) -> OpenOwner | None:
        """Return the open owner of the transaction with this id."""
        return next((each for name, each in list(self.owners.items()) if name[:ID_LENGTH] == transaction), None)

    def outcome(self, transaction: str) -> str | None:
        """Return in words how the transaction with this id has ended, if that is known."""
        answers = (each for name, each in reversed(list(self.over.items())) if name[:ID_LENGTH] == transaction)
        return next(((COMMITTED if each is COMMITTED else RELEASED).text for each in answers), None)

    def end(self, name: str, why: str) -> None:
        """End an owner's transaction for an operator, and have the leader revoke its locks."""
        self._lose(name, LockAnswer(Reply.ENDED, text=why))
        self._send(RowsRenewal(type="node.rows_renewal", owners=[], ended=[name]))
