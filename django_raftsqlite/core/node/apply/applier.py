"""The apply thread, which applies committed entries to the database file and publishes the outcomes."""

from __future__ import annotations

import logging
import queue
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import islice
from pathlib import Path
from typing import NamedTuple, Protocol

import apsw

from ...common.clock import monotonic
from ...common.memory import HeapTrimmer
from ...common.priority import PRIORITY
from ...common.shortages import PAUSE_SECONDS, is_shortage, log_shortage, start_thread
from ...common.waiting import pause_before
from ...raft.storage.abort_records import Verdict
from ...sqlite.determinism.connections import Snapshot
from ...sqlite.entry import Base, Outcome, RequestId
from ...sqlite.errors import Distrust, NodeFault, NotBatchable
from ...sqlite.file.clean_stop import FileIdentity
from ...sqlite.file.copying import Layout
from ...sqlite.free_space import explain, of_disks
from ...sqlite.replay import indexes
from ...sqlite.replay.aborts import Abort, Cause, RequestFault, Work, aborts_in, requests_in, statements_in
from ...sqlite.replay.locks import Locks
from ...sqlite.replay.machine import StateMachine
from ...sqlite.tables import Archive, State
from ..integrity.divergence import Digests
from ..telemetry.metrics import Metrics
from ..threads import Applied, Stopped
from .attempts import NO_POSITION, Attempts
from .checkpoints import Checkpoints
from .confirmation import Confirmation, OtherResult, Unconfirmed
from .file_guard import FileGuard, FileListener
from .reserve import Reserve
from .speculation import WriterArbiter
from .stuck import Backoff, Stuck

logger = logging.getLogger("django_raftsqlite.node")

COUNT_INTERVAL_SECONDS = 0.5
"""The shortest time between two recounts of the file's statistics (``AppliedState.counts``) while applying."""
RETRY_TIMEOUT_SECONDS = 5.0
"""How long one attempt keeps repeating an entry after faults that are marked for a retry. Then the node is stuck."""
CHECK_INTERVAL_SECONDS = 0.5
"""The idle time after which the database file is checked for writes by other programs."""
INTERRUPT_INTERVAL_SECONDS = 0.1
"""The time between two interruptions of the current entry, once a closing node has stopped waiting for it."""
CLOSE_TIMEOUT_SECONDS = 20.0
"""How long a closing node waits for the current entry. Process managers kill a process after 30 seconds or more."""
SLOW_ENTRY_SECONDS = 0.25
"""The time after which this node reports to the other members that an entry is still being applied."""
SHOWN = 80
"""The maximum number of characters of a statement in the node's status."""
REASON_SHOWN = 600
"""The maximum number of characters of a stuck node's reason, which is reported to the members twice a second."""
QUEUE_BYTES = 64 * 1024 * 1024
QUEUE_ENTRIES = 8192
"""The applier accepts no more entries while this many, or QUEUE_BYTES of payload, are waiting to be applied."""
BATCH_ENTRIES = 64
BATCH_SECONDS = 0.01
"""A batch (entries that share a SQLite transaction) is committed after this time, or after BATCH_ENTRIES entries."""
BRIEF_BYTES = 16 * 1024
"""The maximum total size of entries that the loop thread applies itself, to save waking the apply thread.

The code calls such a batch *brief*.
"""
BRIEF_PAUSE_ENTRIES = 32
"""The number of entries that go straight to the apply thread after the loop thread could not apply one itself."""
Done = Callable[[Exception | None], object]


class AppliedState(NamedTuple):
    """A summary of the database file after the entry with the index ``at``, for other threads and members to read.

    ``counts`` are statistics of the file, and may be half a second old. The exception is ``counts["parted"]``, the
    number of large transactions that are partly stored, which is always current. ``protocol`` is the cluster's
    protocol version.
    """

    at: int
    base: Base
    digest: bytes
    counts: dict[str, int]
    protocol: int


@dataclass(frozen=True, slots=True)
class Applying:
    """The progress of a slow entry: the log index, the seconds spent so far, and the current statement's text."""

    index: int
    seconds: float
    statement: str

    def __str__(self) -> str:
        return f"{self.statement or 'a transaction'}, for {self.seconds:.1f} s"


Committed = tuple[int, int, bytes]
"""A committed log entry: index, term and payload."""


class RepeatedCrash(RequestFault):
    """Several processes in a row died while applying the same entry."""

    def __init__(self, deaths: int, pause: float, position: int) -> None:
        super().__init__(
            f"{deaths} processes in a row died while applying it, perhaps because they ran out of memory: this "
            f"process waits {pause:.0f} s before it retries, or until you run `manage.py raft retry`",
            Work(position, None),
            Cause.CRASH,
        )


class HeldBack(NodeFault):
    """An entry must not be applied yet, because the cluster is deciding whether to abort a request in the entry."""

    def __init__(self) -> None:
        super().__init__("the cluster is deciding whether to abort a request in it")


class RetryApply:
    """A task that makes the apply thread retry the entry that could not be applied."""


Task = deque[Committed] | Callable[[], object] | RetryApply | None


Outcomes = list[tuple[RequestId, Outcome]]


class ApplyListener(Protocol):
    """What :class:`Applier` tells the hosted node, on the thread that applies. No method waits for a thread."""

    def settle(self, outcomes: Outcomes) -> None:
        """Pass the outcomes of an applied entry to the waiting requests."""

    def on_stuck_changed(self, stuck: Stuck | None) -> None:
        """Handle a failed attempt to apply a log entry. ``stuck`` is None when the node can apply entries again."""

    def on_aborted(self, abort: Abort) -> None:
        """Handle an entry that was applied without one of its requests, which the cluster had aborted."""

    def on_verify(self, verification: bytes, index: int) -> None:
        """Start hashing the database for a comparison between members, as log entry ``index`` orders."""

    def on_protocol(self, version: int) -> None:
        """Handle the cluster's switch to this protocol version."""

    def fail(self, reason: str, *, reopens: bool = False) -> None:
        """Stop the hosted node. With ``reopens``, the cause is a shortage, and the node is opened anew."""


class Applier:
    """The owner of the state machine and the apply thread, which applies committed entries in order.

    Only the thread that holds ``_working`` may use the machine. The apply thread holds that lock except while waiting
    for a task. The loop thread may then apply small, quick entries directly, which saves waking the apply thread. The
    loop thread never waits for the lock.

    :meth:`put` is called on the loop thread, with every committed index in order. An entry that cannot be applied is
    retried indefinitely. Later entries wait, since this node would otherwise diverge from the others; ``stuck`` holds
    the reason meanwhile.

    ``verdicts`` has the state of the cluster's abort decisions, by log index: which entries must wait for a decision,
    and which requests are aborted. While the apply thread holds the next entry back for such a decision, ``promised``
    is the log index of the abort proposal.

    Two helpers share the apply thread through :meth:`call`: ``installer`` installs other nodes' copies, and ``guard``
    handles writes by other programs. Once the guard distrusts the file, the applier is *halted*: it drops all entries
    until the file is replaced. If this node's SQLite (``build``) is not the cluster's reference, each entry waits for
    the digest with which its result is to be compared (``confirmation``).

    ``file_identity`` identifies the file after :meth:`close`, if the WAL was merged into the file. Any thread may
    read ``file_identity``, ``state``, ``digests``, ``applied``, ``stuck``, ``promised`` and ``closing``, and call
    :meth:`applying` and :meth:`working`.
    """

    def __init__(
        self,
        listener: ApplyListener,
        machine: StateMachine,
        arbiter: WriterArbiter,
        *,
        name: str,
        file_listener: FileListener,
        oldest_snapshot: Callable[[], Snapshot | None],
        attempts: Attempts,
        reserve: Reserve,
        metrics: Metrics,
        wal_limit: int,
        build: str,
        halted: bool = False,
    ) -> None:
        """Set up the applier. If ``halted`` is true, no entry is applied until the untrusted file is replaced."""
        self._listener = listener
        self._metrics = metrics
        self._machine = machine
        self._arbiter = arbiter
        self._attempts = attempts
        self._reserve = reserve
        self.verdicts: Mapping[int, Verdict] = {}
        self._verdict: Verdict | None = None  # the state of the entry's abort when the current attempt began
        self._paused_under: Verdict | None = None  # the state of the first waiting entry's abort, when last examined
        self.promised = 0
        machine.begins = self._begins
        self._queue: queue.SimpleQueue[Task] = queue.SimpleQueue()
        self._working = threading.Lock()
        self._brief_from = 0  # the lowest log index that the loop thread may try to apply itself
        self._put_off: deque[Committed] = deque()  # entries that the apply thread has received, but not yet applied
        self.guard = FileGuard(file_listener, machine, arbiter, applier=self, halted=halted)
        self.confirmation = Confirmation(build, machine)
        self.on_publish: Callable[[], object] = lambda: None
        self._unconfirmed = False  # whether the first waiting entry still lacks the digest that confirms it
        self.installer = Installer(listener, machine, arbiter, self.guard, applier=self)
        self._checkpoints = Checkpoints(
            machine.file,
            arbiter,
            wal_limit,
            name=name,
            oldest_snapshot=oldest_snapshot,
            entries_wait=lambda: self.busy,
        )
        self._collected: deque[Committed] = deque()  # entries from put() that the loop thread has not handed over
        # Entries up to this index are applied one at a time, outside a batch, so that a failure can be traced to its
        # entry. At first, this is the entry at which an earlier process died, or 0. A failed batch raises it.
        self._singly_until = attempts.index
        # The totals of all entries that were queued ("in"), and that were applied or dropped ("out"). Only the loop
        # thread updates "in", and only the holder of _working updates "out", so no update is lost.
        self._bytes_in = self._entries_in = 0
        self._bytes_out = self._entries_out = 0
        self.closing = False
        self._maintaining = True  # false once the upkeep of the file and its WAL was given up after an error
        self._counted = monotonic()
        self._present: tuple[int, float] | None = None  # the index of the entry being applied, and when that began
        self._backoff = Backoff()
        self._heap = HeapTrimmer()
        self.stuck: Stuck | None = None
        self.file_identity: FileIdentity | None = None
        self.applied = Applied(machine.applied_index)
        self.digests = Digests()
        self.state = self._read_state()
        self._thread = threading.Thread(target=self._run, name=f"raftsqlite-apply {name}", daemon=True)

    def start(self) -> None:
        """Start the apply thread."""
        start_thread(self._thread)

    def put(self, index: int, term: int, payload: bytes) -> None:
        """Queue a committed entry, to be applied after the next call of :meth:`wake`. Loop thread.

        An empty payload marks an internal Raft entry.
        """
        self._bytes_in += len(payload)
        self._entries_in += 1
        self._collected.append((index, term, payload))

    @property
    def collected(self) -> int:
        """The number of entries that :meth:`put` has queued and the apply thread has not received yet."""
        return len(self._collected)

    @property
    def busy(self) -> bool:
        """Whether entries wait to be applied."""
        return self._entries_in > self._entries_out

    def wake(self) -> None:
        """Start applying the entries that :meth:`put` has queued. Loop thread.

        Small, quick entries are applied in this call if the apply thread is idle. The rest go to the apply thread.
        """
        if self._collected and self._collected[0][0] >= self._brief_from and self._working.acquire(blocking=False):
            try:
                self._apply_briefly()
            finally:
                self._working.release()
        self.hand_over()

    def _apply_briefly(self) -> None:
        """Apply the collected entries on the loop thread, if they are small and nothing else needs to come first."""
        entries = self._collected
        if (
            self._entries_in - self._entries_out == len(entries)  # no earlier entry waits
            and self._bytes_in - self._bytes_out <= BRIEF_BYTES
            and entries[0][0] > self._singly_until
            and not (self.guard.halted or self._checkpoints.above_limit)
            and self._arbiter.reserve()
        ):
            self._apply_batch(entries, brief=True)
            if entries:
                self._brief_from = entries[0][0] + BRIEF_PAUSE_ENTRIES

    def hand_over(self) -> None:
        """Pass the entries that :meth:`put` has queued to the apply thread. Loop thread."""
        if self._collected:
            collected, self._collected = self._collected, deque()
            self._queue.put(collected)

    def halt(self) -> None:
        """Stop applying after the current entry, because the database file cannot be trusted. Any thread."""
        self.guard.halted = True
        self.try_again()

    def try_again(self) -> None:
        """Retry the entry that could not be applied, without waiting for the backoff to end. Any thread.

        If there is no such entry, the apply thread instead repairs the WAL, in case a failed fsync has lost data.
        """
        self._queue.put(RetryApply())

    def follow(self, verdicts: Mapping[int, Verdict]) -> None:
        """Store the latest state of the proposed and decided aborts, for the apply thread to act on. Loop thread.

        ``verdicts`` says, by log index, which entries must wait for a decision and which requests are aborted.
        """
        self.verdicts = verdicts
        self.call(self._reconsider)

    def _reconsider(self) -> None:
        """End the backoff of a stuck entry if an abort in that entry was proposed or decided since the last attempt.

        Otherwise the backoff continues, because a needless retry may crash the process again.
        """
        if self._put_off:
            verdicts = self.verdicts
            self._check_aborts(verdicts)
            if verdicts.get(self._put_off[0][0]) != self._paused_under:
                self._backoff.end()

    def promised_ahead(self, index: int) -> int:
        """Return the log index of a proposed abort of entry ``index``, if this node can promise not to apply it.

        Otherwise return 0. The promise is only safe while the apply thread is working on, or stuck at, an earlier
        entry: the thread rereads ``verdicts`` before each entry, and so will see the proposal in time. Call on the
        loop thread, after :meth:`follow`.
        """
        verdict = self.verdicts.get(index)
        present = self._present
        stuck = self.stuck
        at = present[0] if present is not None else stuck.index if stuck is not None else index
        return verdict.proposal if verdict is not None and max(at, self._machine.applied_index) < index else 0

    def interrupt_if_overruled(self) -> None:
        """Interrupt the entry that is being applied if an abort was proposed or decided since the attempt began.

        Call repeatedly, on the loop thread.
        """
        present = self._present
        if present is not None and self._machine.work is not None and self.verdicts.get(present[0]) != self._verdict:
            self._machine.interrupt()

    def working(self) -> tuple[int, Work] | None:
        """Return the index of the entry that is being applied and the request that is being executed, or None."""
        present = self._present
        work = self._machine.work
        return None if present is None or work is None or present is not self._present else (present[0], work)

    @property
    def vacuumed(self) -> int:
        """The log index of the entry that ran the most recent VACUUM."""
        return self._machine.vacuumed

    def call(self, job: Callable[[], object]) -> None:
        """Queue ``job`` for the apply thread, which first tries the entries that it already has. Any thread."""
        self._queue.put(job)

    def accepts_entries(self) -> bool:
        """Return whether the applier accepts more entries: not when halted, stuck, or at the queue's size limit."""
        if self.guard.halted or self.stuck is not None:
            return False
        return self._bytes_in - self._bytes_out < QUEUE_BYTES and self._entries_in - self._entries_out < QUEUE_ENTRIES

    def applying(self) -> Applying | None:
        """Return the progress of the entry that is being applied if that entry is slow, otherwise None."""
        present = self._present
        if present is None or (seconds := monotonic() - present[1]) < SLOW_ENTRY_SECONDS:
            return None
        return Applying(present[0], seconds, self.statement())

    def statement(self) -> str:
        """Return the beginning of the statement that is being applied, or was applied last."""
        return " ".join(self._machine.statement[: 4 * SHOWN].split())[:SHOWN]

    @property
    def wal_bytes(self) -> int | None:
        """The size of the -wal file, or None if the size cannot be read."""
        try:
            return self._machine.file.wal.size
        except OSError:
            return None

    def sync(self) -> int:
        """Sync the database file, and return the log index up to which the file is durable. Any thread.

        Raises OSError if the sync fails. The apply thread then rewrites the data that the disk has lost, if possible.
        """
        try:
            return self._machine.sync()
        except OSError:
            self.try_again()
            raise

    @property
    def layout(self) -> Layout:
        """The page size and text encoding of the database file."""
        return self._machine.file.layout

    @property
    def committed_state(self) -> State:
        """The state machine's bookkeeping, such as the applied index, as committed in the file. Any thread."""
        return self._machine.state

    @property
    def archive(self) -> Archive | None:
        """The archive of the cluster's log, or None if no archive has been started."""
        return self._machine.archive

    def locks(self) -> Locks:
        """Return the cluster's locks as of the last applied entry. Any thread."""
        return self._machine.locks

    def is_open(self, origin: bytes) -> bool:
        """Return whether the writing process ``origin`` is registered and may send requests. Apply thread."""
        return self._machine.is_open(origin)

    def has_backup(self, name: bytes) -> bool:
        """Return whether the backup ``name`` is recorded as a backup of this database. Apply thread."""
        return self._machine.has_backup(name)

    def close(self) -> None:
        """Apply the remaining entries, end the apply thread, and close the file, after the speculative connection.

        After CLOSE_TIMEOUT_SECONDS, a slow entry is rolled back, to be applied after the next start.
        """
        self.closing = True
        self.hand_over()
        self._queue.put(None)
        if self._thread.is_alive():
            self._thread.join(CLOSE_TIMEOUT_SECONDS)
        while self._thread.is_alive():
            self._machine.interrupt()
            self._thread.join(INTERRUPT_INTERVAL_SECONDS)
        try:
            if not self.guard.halted:
                try:
                    self._machine.file.watch.check()
                except Distrust as error:
                    self.guard.distrust(error)
            if not self.guard.halted:
                self.file_identity = self._machine.file.merge_wal()
        except (apsw.Error, NodeFault):
            logger.exception("the final check of the file failed")
        finally:
            self._machine.close()
            self._attempts.close()

    def _begins(self, position: int) -> None:
        """Record which request of the current entry is about to run, so that a crash can be traced to it."""
        assert self._present is not None
        self._attempts.begin(self._present[0], position)

    def _run(self) -> None:
        try:
            with self._working:
                self._reserve.make()
                self._work()
        except Exception as error:
            self._listener.fail(
                f"the thread that applies log entries has ended: {error!r}", reopens=is_shortage(error)
            )
            raise
        finally:
            PRIORITY.end_work()

    def _work(self) -> None:
        while (task := self._next()) is not None:
            if isinstance(task, deque):
                self._put_off += task
                if len(self._put_off) < BATCH_ENTRIES and not self._queue.empty():
                    continue
            elif isinstance(task, RetryApply):
                self._backoff.end()
                if not self._put_off and not self.guard.halted:
                    self.guard.repair_wal()
            else:
                self._catch_up()
                task()
            self._catch_up()
            if self._reserve.lacking and self.stuck is None:
                self._reserve.make()
        self._catch_up()

    def _catch_up(self) -> None:
        """Apply as many of the waiting entries as can be applied now."""
        entries = self._put_off
        self._unconfirmed = False
        while entries and not self._unconfirmed and (self.guard.halted or not self._backoff.left()):
            verdicts = self.verdicts
            self._check_aborts(verdicts)
            if self.guard.halted:
                self._drop_first(entries)
                continue
            together = len(entries) > 1 and self.stuck is None and entries[0][0] > self._singly_until
            together = together and self.confirmation.is_ready(entries[0][0])
            if not (together and self._apply_batch(entries)) and self._apply_one(*entries[0], verdicts):
                self._drop_first(entries)
            if entries and self.stuck is None:
                self._maintain(self._checkpoints.maintain)
        if self.guard.halted:
            self._clear_stuck()

    def _check_aborts(self, verdicts: Mapping[int, Verdict]) -> None:
        """Mark the database file as untrusted if this node has applied a request that the cluster later aborted.

        That can happen when an operator forces an abort without this member's consent.
        """
        applied = self._machine.applied_index
        known = self._machine.last_abort
        for index, verdict in verdicts.items():
            # This node has applied the entry (`index`), but the record that aborts its request (`each.index`) is
            # neither applied yet nor known to the file. So the entry was applied with that request.
            if not self.guard.halted and any(index <= applied < each.index > known for each in verdict.carried):
                self.guard.distrust(Distrust(f"it has applied a request of log entry {index} that was aborted"))

    def _apply_batch(self, entries: deque[Committed], *, brief: bool = False) -> bool:
        """Apply several entries from the front of ``entries`` in one SQLite transaction, and remove the applied ones.

        Return False if the next entry must be applied alone. ``brief`` is true on the loop thread, which may only do
        quick work.
        """
        machine = self._machine
        first = monotonic()
        index = 0
        outcomes: Outcomes = []
        steps: list[tuple[int, bytes, float, int, int]] = []
        try:
            with self._arbiter.apply() as settled:
                with machine.batch(brief=brief), suppress(NotBatchable):
                    for index, term, payload in islice(entries, BATCH_ENTRIES):
                        began = monotonic()
                        if (
                            not payload
                            or began - first > BATCH_SECONDS
                            or self.guard.halted
                            or index in self.verdicts
                            or not self.confirmation.is_ready(index)
                        ):
                            break
                        self._present = index, began
                        self._attempts.begin(index)
                        results = machine.apply(index, term, payload)
                        outcomes += results
                        steps.append((index, machine.latest.digest, monotonic() - began, len(results), len(payload)))
                settled(outcomes)
            for applied, digest, seconds, transactions, size in steps:
                self.digests.add(applied, digest)
                self._metrics.applied(seconds, transactions, size)
            if steps:
                self._publish(steps[-1][0], outcomes)
        except Distrust as error:
            if not brief:  # otherwise the apply thread will meet the same error
                self.guard.distrust(error)
            return True
        except Exception:  # when retried alone, the failing entry gets an outcome or is reported as stuck
            self._singly_until = max(index, self._singly_until)
            return False
        finally:
            self._present = None
        for _ in steps:
            self._drop_first(entries)
        return bool(steps) or self.guard.halted

    def _drop_first(self, entries: deque[Committed]) -> None:
        self._entries_out += 1
        self._bytes_out += len(entries.popleft()[2])

    def _apply_one(self, index: int, term: int, payload: bytes, verdicts: Mapping[int, Verdict]) -> bool:
        """Apply one entry outside a batch, and return whether that succeeded."""
        began = monotonic()
        verdict = verdicts.get(index) if index > self._machine.applied_index else None
        self._paused_under = verdict
        if verdict is not None and verdict.held:
            self._hold_back(index, verdict, began)
            return False
        self.promised = 0
        self._verdict = verdict
        try:
            aborts = {} if verdict is None else aborts_in((each.index, each.payload) for each in verdict.carried)
            pause = self._attempts.pause(index)
            if pause and self._attempts.position not in _positions(aborts):
                self._backoff.failed(pause)
                self._wait_after_crashes(index, payload, pause)
                return False
            if index > self._machine.applied_index and self.confirmation.must_wait(index, payload):
                self._wait_for_confirmation()
                return False
            if verdict is None and self.stuck is not None:
                self._reserve.make()  # otherwise this attempt would fill the disk space released for an abort
            self._apply(index, term, payload, aborts)
        except Distrust as error:
            self.guard.distrust(error)
            return False
        except Exception as error:  # any other failure leads to a retry
            self._note_failure(index, error)
            if self.closing or self.verdicts.get(index) == verdicts.get(index):
                self._wait_after_failure(index, payload, error, began)
            return False
        finally:
            self._verdict = None
        return True

    def _hold_back(self, index: int, verdict: Verdict, began: float) -> None:
        self.promised = verdict.proposal
        self._backoff.failed(0.0)
        self._get_stuck(index, HeldBack(), began, statement=self.stuck.statement if self.stuck else "")

    def _wait_for_confirmation(self) -> None:
        self._unconfirmed = True
        if self.stuck is not None and self.stuck.held:
            self._clear_stuck()

    def _note_failure(self, index: int, error: Exception) -> None:
        if isinstance(error, RequestFault):
            # The search for the error's cause may have run other requests. Record again which one has failed.
            self._attempts.begin(index, error.work.position)
        self._attempts.failed()
        if isinstance(error, RequestFault) and error.cause is Cause.NO_ROOM:
            self._checkpoints.give_back()

    def _wait_after_failure(self, index: int, payload: bytes, error: Exception, began: float) -> None:
        self._backoff.failed(monotonic() - began)
        if not self.closing:
            statement = statements_in(payload) if isinstance(error, Unconfirmed) else None
            self._get_stuck(index, error, began, statement)

    def _wait_after_crashes(self, index: int, payload: bytes, pause: float) -> None:
        position = self._attempts.position
        error: NodeFault = RepeatedCrash(self._attempts.deaths, pause, position)
        texts = {request.position: request.text for request in requests_in(payload)}
        if position not in texts:
            error = NodeFault(str(error))
        self._get_stuck(index, error, monotonic(), statement=texts.get(position, ""))

    def _get_stuck(self, index: int, error: Exception, began: float, statement: str | None = None) -> None:
        before = self.stuck
        reason = explain(error, self._machine.path)[:REASON_SHOWN]
        work, cause = (error.work, error.cause) if isinstance(error, RequestFault) else (None, Cause.ERROR)
        if cause is Cause.NO_ROOM or of_disks(error.__cause__):
            self._reserve.release()
        if before is None and not isinstance(error, HeldBack | Unconfirmed):
            logger.error("log entry %d cannot be applied", index, exc_info=error)
        if statement is None:
            statement = self.statement() or ("" if before is None else before.statement)
        since, tries = (began, 1) if before is None else (before.since, before.tries + 1)
        self.stuck = Stuck(index, statement, reason, since, tries, work, cause, isinstance(error, HeldBack))
        if isinstance(error, OtherResult):
            self.confirmation.on_difference(self.stuck)
        self._listener.on_stuck_changed(self.stuck)

    def _clear_stuck(self) -> None:
        """Record that the node is no longer stuck at an entry.

        The host is notified before ``stuck`` is cleared. Otherwise a caller could see that the node has recovered,
        and still have a request refused.
        """
        if self.stuck is not None:
            self._listener.on_stuck_changed(None)
            self.stuck = None
            self.promised = 0
            self._maintaining = True
            self._backoff.reset()

    @contextmanager
    def working_on(self, index: int) -> Iterator[None]:
        """Show in the status that entry ``index`` is being applied, while the ``with`` block runs. Apply thread."""
        self._present = index, monotonic()
        try:
            yield
        finally:
            self._present = None

    def continue_after_copy(self, *, resync: bool) -> None:
        """Resume after another node's copy of the database has been installed. Apply thread.

        Update ``state``, and drop the queued entries that the copy already contains. ``resync`` means that the copy
        replaced an untrusted file, so the applier is no longer halted.
        """
        machine = self._machine
        self._listener.on_protocol(machine.protocol)
        self.digests.clear()
        self.refresh_state()
        while self._put_off and self._put_off[0][0] <= machine.applied_index:
            self._drop_first(self._put_off)
        self._clear_stuck()
        self.applied.jump(machine.applied_index)
        if resync:
            self.guard.replaced()
            self._maintaining = True

    def refresh_state(self) -> None:
        """Update ``state`` after the database has changed in some other way than by a log entry. Apply thread."""
        self.state = self._read_state()

    def _read_state(self) -> AppliedState:
        machine = self._machine
        self.digests.add(machine.applied_index, machine.digest)
        return AppliedState(machine.applied_index, machine.base, machine.digest, machine.counts(), machine.protocol)

    def _next(self) -> Task:
        """Wait for the next task. Meanwhile keep the WAL small, unless the node is stuck."""
        while not self.guard.halted and (self._maintaining or self._put_off):
            if self._machine.file.watch.unsure:
                self._maintain(self.guard.check)
            if not self._put_off:
                self._maintain(self._checkpoints.maintain)
                self._heap.after(self._entries_out)
            try:
                return self._wait(self._idle_timeout())
            except queue.Empty:
                if self._put_off and not self._backoff.left():
                    return RetryApply()
            self._maintain(self.guard.check)
            self._maintain(self._checkpoints.on_idle)
            if self.stuck is None:
                self._reserve.make()
        while self.guard.awaits_file:
            with suppress(queue.Empty):
                return self._wait(CHECK_INTERVAL_SECONDS)
            self.guard.renew()
        return self._wait(None)

    def _wait(self, timeout: float | None) -> Task:
        self._working.release()
        PRIORITY.end_work()
        try:
            return self._queue.get(timeout=timeout)
        finally:
            PRIORITY.begin_work()
            self._working.acquire()

    def _maintain(self, chore: Callable[[], None]) -> None:
        """Run a maintenance task on the database file or the WAL, between two entries."""
        if self.guard.halted or not (self._maintaining or self.stuck):
            return
        try:
            chore()
        except Distrust as error:
            self.guard.distrust(error)
        except Exception as error:
            if is_shortage(error):
                log_shortage("the maintenance of the WAL", error)
                time.sleep(PAUSE_SECONDS)
            elif self.stuck is None:  # otherwise the error also blocks the stuck entry, which is retried
                self._maintaining = False
                logger.exception("the WAL is no longer kept below its limit")

    def _idle_timeout(self) -> float:
        """Return for how many seconds the thread may wait for a task before other work is due."""
        left = self._backoff.left() if self._put_off else self._checkpoints.left()
        return CHECK_INTERVAL_SECONDS if left is None or self._unconfirmed else min(left, CHECK_INTERVAL_SECONDS)

    def _apply(self, index: int, term: int, payload: bytes, aborts: Mapping[int, Abort]) -> None:
        if not payload:
            self._clear_stuck()
            self.applied.advance(index)
            return
        began = monotonic()
        self._present = index, began
        self._attempts.begin(index, NO_POSITION if 0 in _positions(aborts) else 0)
        try:
            outcomes = self._until_it_works(index, term, payload, aborts)
        finally:
            self._present = None
        self._metrics.applied(monotonic() - began, len(outcomes), len(payload))
        # This may be a later entry's digest, if a batch that reported an error was in fact committed.
        self.digests.add(self._machine.applied_index, self._machine.digest)
        for abort in aborts.values():
            self._listener.on_aborted(abort)
        if aborts:
            self._reserve.make()
        self._publish(index, outcomes)

    def _publish(self, index: int, outcomes: Outcomes) -> None:
        """Update ``state`` after applying the entries up to ``index``, and pass their outcomes to the host."""
        machine = self._machine
        counts = self.state.counts
        if monotonic() - self._counted > COUNT_INTERVAL_SECONDS:
            now = monotonic()
            counts = machine.counts()
            self._counted = now
        elif counts["parted"] != machine.parted:
            counts = {**counts, "parted": machine.parted}
        if machine.protocol != self.state.protocol:
            self._listener.on_protocol(machine.protocol)
        self.state = AppliedState(machine.applied_index, machine.base, machine.digest, counts, machine.protocol)
        self._clear_stuck()
        self.applied.advance(index)
        for verification in machine.verifications:
            self._listener.on_verify(verification, index)
        self._listener.settle(outcomes)
        self.on_publish()

    def _until_it_works(self, index: int, term: int, payload: bytes, aborts: Mapping[int, Abort]) -> Outcomes:
        """Apply one entry, and repeat it for up to RETRY_TIMEOUT_SECONDS while its fault is marked for a retry."""
        apply = partial(self._machine.apply, aborts=aborts) if aborts else self._machine.apply
        give_up = monotonic() + RETRY_TIMEOUT_SECONDS
        while True:
            try:
                with self._arbiter.apply() as settled:
                    lineage = self._machine.state.lineage
                    outcomes = apply(index, term, payload)
                    if self._machine.state.lineage != lineage:
                        self._arbiter.replaced()
                    settled(outcomes)
                    return outcomes
            except NodeFault as fault:
                overruled = self.verdicts.get(index) != self._verdict
                if not fault.retry or self.closing or overruled or not pause_before(give_up, 0.01):
                    raise


def _positions(aborts: Mapping[int, Abort]) -> set[int]:
    return {abort.position for abort in aborts.values()}


@dataclass(eq=False, repr=False)
class Installer:
    """A stateless helper that replaces the database's content by another node's copy.

    If an error leaves the content on disk unknown, the helper puts the node into the failed state.

    :meth:`install` is called on the loop thread. The work is done on the apply thread.
    """

    listener: ApplyListener
    machine: StateMachine
    arbiter: WriterArbiter
    guard: FileGuard
    applier: Applier

    def install(self, copy: Path, index: int, done: Done, *, resync: bool = False) -> None:
        """Replace the database's content by ``copy``, another node's database as of the log index ``index``.

        The entries that the applier already has are applied first, or dropped if the applier is halted. ``resync``
        means that the file cannot be trusted, so the whole file is replaced rather than overwritten through SQLite.

        ``done`` is called on the apply thread, with None or with the error that left the old content in place. Give
        the applier no further entries until then. If an error leaves the content on disk unknown, the node fails
        and ``done`` is not called.
        """
        self.applier.hand_over()
        self.applier.call(lambda: self._install(copy, index, done, resync=resync))

    def _install(self, copy: Path, index: int, done: Done, *, resync: bool) -> None:
        machine = self.machine
        guard = self.guard
        problem = None
        if guard.halted != resync or (not resync and index <= machine.applied_index):
            done(Stopped())
            return
        with self.applier.working_on(index):
            try:
                self._write(copy, resync=resync)
            except Distrust as error:
                done(error)
                guard.distrust(error)
                return
            except Exception as error:
                problem = error
                if not resync and (isinstance(error, OSError) or machine.applied_index >= index):
                    guard.halted = True
                    logger.exception("the copy %s cannot be installed", copy)
                    reason = f"a copy of another node's database could not be installed: {error}"
                    self.listener.fail(reason, reopens=is_shortage(error))
                    return
        if problem is None:
            self.applier.continue_after_copy(resync=resync)
        done(problem)
        self.listener.settle([])

    def _write(self, copy: Path, *, resync: bool) -> None:
        indexes.fit_snapshot(copy, self.machine.file.registrars, self.applier.confirmation.build)
        with self.arbiter.apply():
            if resync:
                with self.arbiter.without_speculation():
                    self.machine.replacer.replace(copy, self._stop_if_closing)
            else:
                self.machine.replacer.install(copy, self._stop_if_closing)
                self.arbiter.replaced()

    def _stop_if_closing(self) -> None:
        if self.applier.closing:
            raise Stopped
