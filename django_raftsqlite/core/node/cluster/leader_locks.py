"""The leader's use of the lock manager: its messages, its clock, its hints, and its items in the log."""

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

_WANTED = b"row locks"
_COUNTERS = b"id counters"
_PLACEHOLDER = Item(ItemKind.LOCK_STATE, b"")
"""What stands for the lock manager in the sequencer's queue. The item gets its content when it is proposed."""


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
        self._unreported: set[str] = set()
        self._lineage = b""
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
        self._follow_host()
        self.manager.request(peer, call := LockCall.decode(message["call"]))
        if call.lease and call.locks:
            self._hinted = -inf

    def on_renewal(self, peer: str, message: RowsRenewal) -> None:
        self.manager.renew(peer, message["owners"])
        for name in message["ended"]:
            self.manager.revoke(name)

    def on_hint(self, _peer: str, message: RowsHint) -> None:
        self._hint_file.store(b"" + message["hint"])

    def on_owners(self, peer: str, message: Resent) -> None:
        """Note which of a member's transactions may have locks."""
        self._unreported |= (owners := set(message["owners"]))
        if message["knows_all"]:
            self.manager.keep_only(peer, owners)

    @property
    def awaits_reports(self) -> bool:
        """Whether one of those transactions has not reported its locks."""
        self._unreported = {name for name in self._unreported if not self.manager.knows(name)}
        return bool(self._unreported)

    def send_answers(self) -> None:
        """Send the lock manager's answers. The entries that they name must be in the log."""
        answers, self.manager.answers = self.manager.answers, []
        for source, name, answer in answers:
            holder = self._sequencer.holder if answer.reply is Reply.DEFERRED else None
            if answer.floor and answer.floor >= self.manager.last_index:
                self._raft.awaited_by(source)
            # Locks may have been granted since the answer was made, and so may the write lease.
            sent = answer._replace(text=answer.text if holder is None else holder.who, is_idle=self.manager.is_idle)
            self._answer(source, RowsAnswer(type="node.rows_answer", owner=name, answer=sent))
        if self._leaving:
            self._send_hints()

    # ---- time

    def _follow_host(self) -> None:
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
        """Hint at all locks of this node's transactions, because its host is about to end."""
        self._leaving = address
        self._send_hints()

    def _send_hints(self) -> None:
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
        """Let the lock manager grant locks unless the write lease is in use, and queue the items that it needs."""
        manager = self.manager
        sequencer = self._sequencer
        holder = self._sequencer.holder
        manager.set_lease(holder.id if holder else None, is_open=not sequencer.lease_is_used, knows_all=may_grant)
        if manager.revoked or (holder is not None and manager.awaits_lease):
            sequencer.submit(QueuedItem(_WANTED, _PLACEHOLDER, False, "", inf))

    def store_counters(self) -> None:
        """Queue the id counters ahead of the write lease, whose holder gets its ids from the database."""
        if self.manager.counters and (self._sequencer.holder is not None or self._sequencer.lease_is_next):
            self._sequencer.commit(b"", QueuedItem(_COUNTERS, _PLACEHOLDER, False, "", inf), again=True)

    def judge(self, batch: Iterable[QueuedItem], index: int) -> list[Item]:
        """Return the items of the entry with this index. A refusal replaces each write that would pass a lock."""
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
                    manager.last_index += write.solo  # which then needs another entry
                items.append(write.item)
                manager.enter(write.access)
            else:
                items.append(Item(ItemKind.REFUSAL, write.request))
                manager.refuse(write.access)
        if not items:
            manager.last_index = before
        return items
