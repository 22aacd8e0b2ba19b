"""This node's queue for the write lease: the node holds it for a run of its own transactions, each in its turn."""

from __future__ import annotations

import secrets
import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from math import inf

from ...common.clock import monotonic
from ...exceptions import LeaseTimeout
from ..api import NOBODY, UNLIMITED, Allowance, Author, Ended
from ..messages import Host
from ..threads import Applied, Latch

UNUSABLE_LEASE_SECONDS = 0.1
"""Seconds for which a node may keep a lease that it cannot use yet while others wait for it."""


class TurnDenied(Exception):
    """A turn was not given. ``reason`` is "locked"; or "failed", "suspect", "stuck" or "stopped", when this node
    takes nothing."""

    def __init__(self, reason: str, text: str) -> None:
        super().__init__(text)
        self.reason = reason


class Behind(Exception):
    """The time was up before this node had applied what came before the turn."""


class Turn(Latch[int | TurnDenied]):
    """One transaction's wish to work on scratch, and its time there.

    The latch gives the log index that must be applied first, or a Lost. ``who`` describes it ("node 127.0.0.1:7101,
    process 4711"), ``what`` is its first statement, ``allowance`` the time for each of them; ``gone`` says whether
    its process has ended, from any thread. ``author`` says whose it is, ``last`` what it ran last (if it ``ran``
    anything), ``since`` (monotonic seconds) when its transaction began, ``ended`` who has ended that, and
    ``committing`` that nobody can any more. The lane keeps the rest: ``lost`` says why its place was taken away,
    ``moved`` that apply has rolled scratch back below it, ``busy`` that a statement is running, ``used`` (monotonic
    seconds) when it last worked, ``worked`` for how many seconds in all, and ``replay`` how many of them its present
    statements took. ``asked`` is when it was last asked to step aside, and ``steps_aside`` says that it does.
    """

    __slots__ = (
        "allowance",
        "author",
        "began",
        "busy",
        "claim",
        "committing",
        "ended",
        "gone",
        "last",
        "lost",
        "moved",
        "nowait",
        "ran",
        "replay",
        "since",
        "step_aside_requested_at",
        "steps_aside",
        "used",
        "what",
        "who",
        "worked",
    )

    def __init__(
        self,
        who: str,
        what: str,
        *,
        nowait: bool = False,
        allowance: Allowance = UNLIMITED,
        gone: Callable[[], bool] = lambda: False,
        author: Author = NOBODY,
    ) -> None:
        super().__init__()
        self.who = who
        self.what = " ".join(what.split())[:120]
        self.nowait = nowait
        self.allowance = allowance
        self.gone = gone
        self.author = author
        self.last = what
        self.ended: str | None = None
        self.committing = False
        self.claim = b""
        self.lost: str | None = None
        self.moved = False
        self.busy = False
        self.worked = self.replay = 0.0
        self.step_aside_requested_at = -inf
        self.ran = self.steps_aside = False
        self.began = self.used = monotonic()
        self.since = self.began - author.age

    @property
    def pause(self) -> float:
        """The idle seconds after which it is to step aside. Its replays so take at most half as long as it idles."""
        return max(self.allowance.step_aside, 2 * self.replay)

    @property
    def state(self) -> str:
        """What it does, in words (a snapshot; any thread)."""
        if self.committing:
            return "committing"
        if not self.decided:
            return "waiting for the write lease"
        if self.lost is not None:
            return "idle, without the write lease"
        return "running" if self.busy else "idle, with the write lease"

    @property
    def latest(self) -> str:
        """The statement that it ran last, or would run first."""
        return " ".join(self.last[:500].split())[:200]

    def __str__(self) -> str:
        return f"{self.who}, for {monotonic() - self.began:.1f} s: {self.what}"


class LeaseQueue:
    """The node's own queue for the write lease, in order of arrival.

    The lease belongs to the node, and passes from one of its transactions to the next without a message to the
    leader. If none waits, it stays here until another node wants it, or the host gives it back. When others wait, a
    run ends after the time that the leader grants. ``finished`` (monotonic seconds) is when the latest turn ended.

    Invariants: one holder at a time; a claim is out exactly while the lease is held or waited for; the lease never
    leaves before a COMMIT that was sent under it.

    :meth:`take`, :meth:`begin`, :meth:`finish`, :meth:`defer`, :meth:`committing`, :meth:`leave` and
    :meth:`next_to_step_aside` are for callers' threads, :meth:`end` for any; the other methods are the core's
    :class:`~.leader_client.LeasePort`, for the loop thread.
    """

    def __init__(self, host: Host, held: Callable[[float], object] = lambda _seconds: None) -> None:
        """``held`` is told, under the lock, how long each turn has lasted that was not taken away."""
        self._host = host
        self._held = held
        self._mutex = threading.Lock()
        self._waiting: deque[Turn] = deque()
        self._holder: Turn | None = None
        self._claim: bytes | None = None
        self._index: int | None = None  # not None: the lease is held
        self._term = 0  # in which it was granted
        # Others wait: the run ends then (monotonic seconds). Never, but with its last transaction, for locks.
        self._ends: float | None = None
        self._elsewhere: str | None = None
        self._watchers: dict[str, threading.Condition] = {}
        self.finished = -inf

    def __len__(self) -> int:
        return len(self._waiting)

    def waiting(self) -> list[str]:
        """Return the transactions that wait here, in order (a snapshot; any thread)."""
        with self._mutex:
            return [str(turn) for turn in self._waiting]

    @property
    def holder(self) -> Turn | None:
        """The turn that was given (a snapshot; any thread)."""
        return self._holder

    @property
    def wanted(self) -> bool:
        """Whether anybody waits for the holder to end."""
        return self._ends not in (None, inf) or bool(self._waiting)

    # The transactions -------------------------------------------------------------------------------------

    def take(self, turn: Turn) -> None:
        """Queue; the turn's latch is set when its time has come. Raises LeaseTimeout (NOWAIT)."""
        with self._mutex:
            if turn.nowait and (self._holder is not None or self._waiting):
                first = self._holder or self._waiting[0]
                raise LeaseTimeout(f"database is locked (NOWAIT): the write lease is held by {first}")
            self._waiting.append(turn)
            self._next()

    def begin(self, turn: Turn, index: int) -> bool:
        """Whether the turn may begin, now that ``index`` is applied; if not, its latch is set once more, later.

        The entry that a leader means by an index may be lost with that leader: in the next term another one may have
        its place, and what it would have told the transaction may come only later.
        """
        with self._mutex:
            present = self._term == self._host.term
            if self._holder is not turn or (present and self._index == index):
                return True
            self._holder = None
            turn.reset()
            self._waiting.appendleft(turn)
            if not present:
                self._index = None  # the claim is on its way to the next leader, or will be as soon as that is known
            self._next()
            return False

    def finish(self, turn: Turn) -> None:
        """The turn is over: its COMMIT was sent, or it was rolled back. Harmless when it is over already."""
        with self._mutex:
            if self._holder is turn:
                self.finished = monotonic()
                self._held(self.finished - turn.began)
                self._holder = None
                self._next()

    @property
    def contested(self) -> bool:
        """Whether the leader waits for the lease that this node holds (a snapshot; any thread)."""
        return self._ends is not None

    def defer(self, turn: Turn) -> None:
        """Wait again, before all others: this node has not applied the index from which the turn is valid.

        Meanwhile the lease goes to nodes behind this one in the queue that can use it, and is offered again when the
        index is applied. Nothing was sent under it: the transaction whose turn it is has not begun.
        """
        with self._mutex:
            held = self._holder is turn
            if held:
                self._holder = None
            turn.reset()
            turn.lost, turn.moved = None, False
            self._waiting.appendleft(turn)
            if held and self._claim is not None and self._index is not None:
                self._host.defer_lease(self._claim, self._index)
                self._index = self._ends = None
            self._next()

    def leave(self, turn: Turn) -> str | None:
        """Stop waiting. Returns who was waited for, if that is known."""
        with self._mutex:
            if self._holder is turn:
                self._holder = None
            elif turn in self._waiting:
                self._waiting.remove(turn)
            found = self._holder
            self._next()
        return self._elsewhere if found is None else str(found)

    def stolen(self, turn: Turn) -> None:
        """The leader says that another node holds the lease (it refused this turn's COMMIT)."""
        with self._mutex:
            if self._claim == turn.claim:
                self._drop()
            self._next()

    def end(self, turn: Turn, why: str) -> bool:
        """End the turn's transaction for good, whatever it does; False where its COMMIT is on its way."""
        with self._mutex:
            if turn.committing:
                return False
            turn.ended = why
            if turn in self._waiting:
                self._waiting.remove(turn)
                turn.set(TurnDenied("ended", why))
            else:
                self._lose(turn, why)
            if self._holder is turn:
                self._holder = None
            self._next()
            return True

    @contextmanager
    def committing(self, turn: Turn) -> Iterator[None]:
        """Around what puts its COMMIT on its way: from here on nobody ends it, unless that fails. Raises Ended."""
        with self._mutex:
            if turn.ended is not None:
                raise Ended(turn.ended)
            turn.committing = True
        try:
            yield
        except BaseException:
            turn.committing = False
            raise

    def next_to_step_aside(self, watcher: str, seconds: float) -> str:
        """Wait until the holder belongs to this watcher, and is idle while others wait, if only for a lock.

        Return the id of its transaction, or "" after ``seconds``. A holder that stays is named again after a pause.
        """
        end = monotonic() + seconds
        with self._mutex:
            changed = self._watchers[watcher] = threading.Condition(self._mutex)
            try:
                while (now := monotonic()) < end:
                    turn, due = self._in_the_way(), inf
                    if turn is not None and turn.author.watcher == watcher and not turn.steps_aside:
                        due = (
                            now if turn.busy or not turn.ran else max(turn.used, turn.step_aside_requested_at)
                        ) + turn.pause
                        if due <= now:
                            turn.step_aside_requested_at = now
                            return turn.author.transaction
                    changed.wait(min(due, end) - now)
                return ""
            finally:
                self._watchers.pop(watcher, None)

    def _in_the_way(self) -> Turn | None:
        return self._holder if self._waiting or self.contested else None

    def _wake_watcher(self) -> None:
        turn = self._in_the_way()
        if turn is not None and turn.author.watcher in self._watchers:
            self._watchers[turn.author.watcher].notify()

    def _next(self) -> None:
        if self._holder is not None:
            self._wake_watcher()
            return
        if self._index is not None and self._ends is not None and (not self._waiting or monotonic() >= self._ends):
            self._return()
        while self._index is not None and self._waiting:
            turn = self._waiting.popleft()
            turn.claim = self._claim or b""
            turn.began = turn.used = monotonic()
            self._holder = turn
            if turn.set(self._index):
                self._wake_watcher()
                return
            self._holder = None  # it gave up
        if self._index is None and self._claim is None and self._waiting:
            first = self._waiting[0]
            self._claim = secrets.token_bytes(16)
            self._host.claim_lease(self._claim, str(first), all(turn.nowait for turn in self._waiting))
        elif self._index is None and self._claim is not None and not self._waiting:
            self._return()

    def _return(self) -> None:
        # Never past the loop's queue of calls, even when the loop itself wants it: a COMMIT may be waiting there.
        assert self._claim is not None
        self._host.release_lease(self._claim)
        self._drop()

    def _drop(self) -> None:
        self._claim = self._index = self._ends = None

    # The core's LeasePort ---------------------------------------------------------------------------------

    def granted(self, claim: bytes, index: int, term: int) -> bool:
        """See LeasePort."""
        with self._mutex:
            if self._claim != claim:
                return False
            if self._index is None:
                self._index, self._term = index, term
                self._elsewhere = None
                self._next()
            return True

    def refused(self, claim: bytes, reason: str, text: str) -> None:
        """See LeasePort."""
        with self._mutex:
            if self._claim != claim:
                return
            self._drop()
            holder, self._holder = self._holder, None
            if holder is not None:
                self._lose(holder, text)
            ended = reason in {"failed", "suspect", "stuck", "stopped"}
            given_up = [turn for turn in self._waiting if ended or (reason == "locked" and turn.nowait)]
            for turn in given_up:
                self._waiting.remove(turn)
                turn.set(TurnDenied(reason, text))
            self._next()

    def wanted_by_others(self, claim: bytes, run: float) -> bool:
        """See LeasePort."""
        with self._mutex:
            if self._claim != claim or self._index is None:
                return True
            self._ends = monotonic() + run
            if self._holder is not None or self._waiting:
                self._wake_watcher()
                return True
            self._return()
            return False

    def held(self, who: str) -> None:
        """See LeasePort."""
        self._elsewhere = who

    def who(self) -> str | None:
        """See LeasePort."""
        holder = self._holder
        return None if holder is None else str(holder)

    def spare(self) -> None:
        """See LeasePort."""
        with self._mutex:
            if self._index is not None and self._holder is None and not self._waiting:
                self._return()

    def unsure(self) -> bool:
        """See LeasePort."""
        with self._mutex:
            if self._holder is None and not self._waiting:
                self._drop()
                return False
            self._index = self._ends = None
            return True

    def revoke(self, turn: Turn, why: str) -> None:
        """The holder does nothing while others wait: the next one's turn. Loop thread."""
        with self._mutex:
            if self._holder is turn:
                self._lose(turn, why)
                self._holder = None
                self._next()

    def _lose(self, turn: Turn, why: str) -> None:
        turn.lost = turn.lost or why
        self._host.interrupt(turn)


def take_turn(
    lease_queue: LeaseQueue, turn: Turn, applied: Applied, left: Callable[[], float]
) -> int | TurnDenied | None:
    """Queue and wait for the turn, and for the log index from which on it is good to be applied here.

    While other nodes wait, the lease is not kept from them for longer than a moment: it is deferred. That moment is
    twice as long each time, so that a node that is slower than the others has its turn in the end. None when the
    turn did not come before ``left`` said that no seconds are left. Raises LeaseTimeout (NOWAIT) and Behind.
    """
    index, moment = 0, UNUSABLE_LEASE_SECONDS
    lease_queue.take(turn)
    while True:
        granted = turn.wait(left)
        if granted is None and applied.index < index:
            raise Behind
        if not isinstance(granted, int):
            return granted
        index = granted
        while not applied.wait(index, _at_most(moment, left)):
            if left() <= 0:
                raise Behind
            if lease_queue.contested:
                lease_queue.defer(turn)
                moment *= 2
                break
        else:
            if lease_queue.begin(turn, index):
                return index


def _at_most(seconds: float, left: Callable[[], float]) -> Callable[[], float]:
    """Return the time left of ``seconds`` from now, limited by ``left``."""
    end = monotonic() + seconds
    return lambda: min(left(), end - monotonic())
