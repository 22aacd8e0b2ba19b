"""The link between the leader and its lock manager, which has no sockets, clock or log of its own.

This module passes on the manager's messages, advances its clock, and turns its decisions into log items. It also
sends the followers *hints*: lists of the locks that have been held for a while. If the leader dies, its successor
uses the last hint to keep others from those rows until their owners have reported their locks.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import inf

from ...common.clock import monotonic
from ...common.timing import HINT_AGE_SECONDS, HINT_INTERVAL_SECONDS, MAX_STEP_SECONDS
from ...raft.config import RaftView
from ...raft.driver import RaftDriver
from ...sqlite.entry import Item, ItemKind
from ...sqlite.lock_modes import EVERYTHING
from ...sqlite.replay.write_sets import lock_state_item
from ..messages.locks import LockCall, Reply
from ..messages.members import FromLeader, Resent, RowsAnswer, RowsCall, RowsHint, RowsRenewal
from ..rows.hints import HintFile, encode_hints
from ..rows.lock_manager import LockManager
from .sequencer import QueuedItem, Sequencer

# The request ids under which the placeholder is queued. _WANTED makes the lease's holder give way and stores
# revocations. _COUNTERS stores the id counters.
_WANTED = b"row locks"
_COUNTERS = b"id counters"
_PLACEHOLDER = Item(ItemKind.LOCK_STATE, b"")
"""The item that keeps a place for the lock manager in the sequencer's queue.

:meth:`LeaderLocks.judge` replaces it by the revocations and id counters that are due by then, or drops it if there
are none.
"""


class LeaderLocks:
    """The connection between the lock manager and the leader. ``manager`` is empty while this node does not lead.

    Owned by the loop thread.
    """

    def __init__(
        self,
        raft: RaftDriver,
        sequencer: Sequencer,
        answer: Callable[[str, FromLeader], bool],
        hint_file: HintFile,
        applied_lineage: Callable[[], bytes],
    ) -> None:
        self._applied_lineage = applied_lineage
        self._raft = raft
        self._sequencer = sequencer
        self._answer = answer
        self._hint_file = hint_file
        self.manager = LockManager(0, 0, 0)
        self._unreported: set[str] = set()  # owners that the members have announced, and whose reports are awaited
        self._lineage = b""  # the database's lineage when last checked; a change means that it was restored
        # When the manager's clock was last advanced, and when hints were last sent, in monotonic seconds.
        self._ticked = self._hinted = -inf
        self._informed: frozenset[str] = frozenset()  # the members that have the newest hint
        self._leaving = ""  # this node's address, once its host is about to end

    def on_view(self, view: RaftView) -> None:
        """Begin with a new lock manager in each term."""
        self._informed &= view.connected
        if (term := view.term if view.role == "leader" else 0) == self.manager.term:
            return
        self.manager = LockManager(term, self._raft.view.last_index, term and self._raft.payload_term)
        self._unreported = set()
        self._informed = frozenset()
        self._lineage = self._applied_lineage()
        if term:
            hinted_in, hints = self._hint_file.load()
            hints = [hint for hint in hints if hint[0].lineage == self._lineage]
            self.manager.recovery.assume(hinted_in, hints, self.manager.now)
        self._ticked = monotonic()

    # ---- messages

    def on_call(self, peer: str, message: RowsCall) -> None:
        """Pass a transaction's request from the member ``peer`` to the lock manager."""
        self._follow_host()
        self.manager.request(peer, call := LockCall.decode(message["call"]))
        if call.lease and call.locks:
            # These locks were taken under the write lease, and may be old already. Send a hint at the next tick.
            self._hinted = -inf

    def on_renewal(self, peer: str, message: RowsRenewal) -> None:
        """Renew the locks of a member's live transactions, and revoke those of the ones that an operator ended."""
        self.manager.renew(peer, message["owners"])
        for name in message["ended"]:
            self.manager.revoke(name)

    def on_hint(self, _peer: str, message: RowsHint) -> None:
        """As a follower, store the leader's hint, in case this node leads next."""
        self._hint_file.store(b"" + message["hint"])

    def on_owners(self, peer: str, message: Resent) -> None:
        """Record which of a member's transactions may have locks, so that the leader waits for their reports.

        If the member's list is known to be complete, revoke the locks of its other transactions.
        """
        self._unreported |= (owners := set(message["owners"]))
        if message["knows_all"]:
            self.manager.keep_only(peer, owners)

    @property
    def awaits_reports(self) -> bool:
        """Whether a transaction that a member has announced (:meth:`on_owners`) has yet to report its locks."""
        self._unreported = {name for name in self._unreported if not self.manager.knows(name)}
        return bool(self._unreported)

    def send_answers(self) -> None:
        """Send the lock manager's answers. Call this only once the log has the entries that the answers refer to."""
        answers, self.manager.answers = self.manager.answers, []
        for source, name, answer in answers:
            holder = self._sequencer.holder if answer.reply is Reply.DEFERRED else None
            if answer.floor and answer.floor >= self.manager.last_index:
                self._raft.awaited_by(source)
            # Since the answer was made, locks or the write lease may have been granted. So fill in only now who has
            # the lease, and whether anybody has a lock.
            sent = answer._replace(text=answer.text if holder is None else holder.who, is_idle=self.manager.is_idle)
            self._answer(source, RowsAnswer(type="node.rows_answer", owner=name, answer=sent))
        if self._leaving:
            self._send_hints()

    # ---- time

    def _follow_host(self) -> None:
        """Advance the lock manager's clock, and end the earlier transactions if the database has been restored.

        The clock advances by at most MAX_STEP_SECONDS, so that no lock expires because the leader itself stalled.
        """
        before, self._ticked = self._ticked, monotonic()
        self.manager.now += min(self._ticked - before, MAX_STEP_SECONDS)
        if (lineage := self._applied_lineage()) != self._lineage:
            self.manager.end_lineage(self._lineage)
            self._lineage = lineage

    def tick(self) -> None:
        """Do the lock manager's periodic work, and send a hint if it has changed."""
        self._follow_host()
        self.manager.tick()
        if self._ticked - self._hinted >= HINT_INTERVAL_SECONDS or not self.manager:
            self._send_hints()

    def leave(self, address: str) -> None:
        """From now on, include even the newest locks of this node (``address``) in the hints.

        The host is about to exit, so its transactions will not be able to report to the next leader at once.
        """
        self._leaving = address
        self._send_hints()

    def _send_hints(self) -> None:
        """Send the hint to all connected members if it has changed, and otherwise only to those that lack it."""
        if not self.manager.term:
            return
        hint = encode_hints(self.manager.term, self.manager.hints(HINT_AGE_SECONDS, self._leaving))
        connected = self._raft.view.connected
        for peer in sorted(connected - self._informed if hint == self._hint_file.data else connected):
            self._raft.send(peer, RowsHint(type="node.rows_hint", hint=hint))
        self._hint_file.store(hint)
        self._informed = connected
        self._hinted = self._ticked

    # ---- the sequencer

    def follow_lease(self, *, may_grant: bool) -> None:
        """Tell the lock manager who has the write lease, and queue the log item that the manager needs, if any.

        ``may_grant`` is false while a new leader still waits for the members' reports.
        """
        manager = self.manager
        sequencer = self._sequencer
        holder = self._sequencer.holder
        manager.set_lease(holder.id if holder else None, is_open=not sequencer.lease_is_used, knows_all=may_grant)
        # A revocation needs a log entry. And if lock requests wait for the lease to end, a queued item makes the
        # sequencer ask the holder to release the lease.
        if manager.revoked or (holder is not None and manager.awaits_lease):
            sequencer.submit(QueuedItem(_WANTED, _PLACEHOLDER, False, "", inf))

    def store_counters(self) -> None:
        """Queue an item that stores the id counters, if the write lease is held or about to be granted.

        The lease's holder takes new ids from the database, which must first learn of the ids that the lock manager
        has handed out. The item is queued as a resent COMMIT, because that goes first and is never refused.
        """
        if self.manager.counters and (self._sequencer.holder is not None or self._sequencer.lease_is_next):
            self._sequencer.commit(b"", QueuedItem(_COUNTERS, _PLACEHOLDER, False, "", inf), again=True)

    def judge(self, batch: Iterable[QueuedItem], index: int) -> list[Item]:
        """Turn the queued writes of ``batch`` into the items of the log entry at ``index``.

        - A write that the lock manager does not admit, for example because another transaction has locked one of its
          rows, is replaced by a REFUSAL item. A restore is always admitted.
        - An admitted write is preceded by the id counters of its tables, if the database does not have them yet. If
          it is a COMMIT, its transaction's locks are freed.
        - A placeholder is replaced by the pending revocations and counters.
        """
        manager = self.manager
        items = []
        before, manager.last_index = manager.last_index, index
        for write in batch:
            if write.item is _PLACEHOLDER:
                self._sequencer.settled(write.request)
                counters = manager.take_counters([EVERYTHING] if write.request == _COUNTERS else [])
                items += [lock_state_item(manager.take_revoked(), counters)] if counters or manager.revoked else []
            elif write.access is None:
                items.append(write.item)
            elif write.item.kind is ItemKind.RESTORE or manager.admits(write.access):
                if manager.counters and (counters := manager.take_counters(write.access.locks)):
                    items.append(lock_state_item([], counters))
                    # A solo write cannot share the counters' entry, so it will be in the entry after that.
                    manager.last_index += write.solo
                items.append(write.item)
                manager.enter(write.access)
            else:
                items.append(Item(ItemKind.REFUSAL, write.request))
                manager.refuse(write.access)
        if not items:
            manager.last_index = before
        return items
