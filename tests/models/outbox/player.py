"""Plays a history on a site, and compares each result with the model."""

from __future__ import annotations

import threading
import time
from array import array
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import count
from typing import Any

from django.db import Error, OperationalError, connections, transaction

from django_raftsqlite import CommitOutcomeUnknown, Unavailable, batches, later, reads
from tests.support.forks import in_child

from .dictionary import MOVED, UNSEEN, Dictionary, Observed
from .history import KEYS, Call, Step
from .site import Parcel, Site, event_model

WAIT_SECONDS = 60
BRIEF_SECONDS = 0.01
LAPSE_SECONDS = 0.15
"""How long after its end an entry must be gone on all machines."""

CALLS: dict[str, Callable[[Any, Call], Any]] = {
    "get": lambda cache, call: cache.get(call.key),
    "get_many": lambda cache, _: cache.get_many(KEYS),
    "ttl": lambda cache, call: (left := cache.ttl(call.key)) and round(left, -3),
    "set": lambda cache, call: cache.set(call.key, call.value, call.timeout),
    "set_many": lambda cache, call: cache.set_many(dict.fromkeys(KEYS[:2], call.value), call.timeout),
    "set_xx": lambda cache, call: cache.set(call.key, call.value, call.timeout, xx=True),
    "add": lambda cache, call: cache.add(call.key, call.value, call.timeout),
    "lock": lambda cache, call: cache.lock(call.key, timeout=call.timeout).acquire(blocking=False, token=call.key),
    "get_or_set": lambda cache, call: cache.get_or_set(call.key, call.value, call.timeout),
    "delete": lambda cache, call: cache.delete(call.key),
    "delete_many": lambda cache, _: cache.delete_many(KEYS[:2]),
    "delete_pattern": lambda cache, call: cache.delete_pattern(call.key),
    "clear": lambda cache, _: cache.clear(),
    "incr": lambda cache, call: cache.incr(call.key),
    "incr_version": lambda cache, call: cache.incr_version(call.key),
    "touch": lambda cache, call: cache.touch(call.key, call.timeout),
    "persist": lambda cache, call: cache.persist(call.key),
}
BUFFERS: dict[str, Callable[[bytes], Any]] = {
    "bytes": bytes,
    "bytearray": bytearray,
    "memoryview": lambda data: memoryview(bytearray(data)),
    "array": lambda data: array("B", data),
    "adapted": Parcel,
}

_numbers = count()


class Undo(Exception):
    """The error that rolls a block back."""


class HookFailed(Exception):
    """The error of an ``on_commit`` hook."""


@dataclass
class Transaction:
    """What the open transaction has done, less what a savepoint's rollback has undone."""

    is_atomic: bool
    has_written: bool = False
    queued: list[bytes] = field(default_factory=list)
    hooks: list[str] = field(default_factory=list)


@dataclass
class Caller:
    """A request: its cache object, the keys that it has missed and not stored since, and its transaction."""

    cache: Any
    missed: dict[str, bool | None] = field(default_factory=dict)
    transaction: Transaction | None = None
    is_forked: bool = False

    def ask(self, call: Call) -> Observed:
        missed = self.missed.get(call.key, False)
        try:
            result = CALLS[call.name](self.cache, call)
        except (ValueError, TypeError, Unavailable, CommitOutcomeUnknown) as error:
            result = type(error)
        self._note_misses(call, result)
        return Observed(call, result, missed, self.transaction is not None and not self.is_forked)

    def _note_misses(self, call: Call, result: Any) -> None:
        if call.name == "get" and result is None:
            self.missed[call.key] = True
        elif call.name == "get_many":
            self.missed |= {key: True for key in KEYS if key not in result}
        elif call.name == "set_many":
            self.missed |= dict.fromkeys(KEYS[:2], False)
        elif call.name == "lock" or (call.name == "get_or_set" and result != call.value):
            self.missed[call.key] = None
        elif call.name in {"set", "set_xx", "add", "get_or_set"}:
            self.missed[call.key] = False


class Player:
    """One history on one site. Each public method but :meth:`run` plays a kind of step."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._alias = site.database
        self._prefix = f"history{next(_numbers)}"
        self._dictionary = Dictionary()
        self._events: list[bytes] = []
        self._payloads = count()
        self._hooks_run: list[str] = []

    def run(self, steps: Iterable[Step]) -> None:
        """Play a history, and raise AssertionError at the first difference from the model."""
        assert later.flush(using=self._alias)
        self._site.sql("DELETE FROM event")
        self._play(steps, self._caller())
        self._require_events(flush=True)
        self._require_entries()

    def _caller(self, place: str = "here") -> Caller:
        return Caller(self._site.cache(self._prefix, place))

    def _play(self, steps: Iterable[Step], caller: Caller) -> None:
        for step in steps:
            getattr(self, step.kind)(step, caller)

    def _require_events(self, *, flush: bool) -> None:
        assert not flush or later.flush(using=self._alias)
        found = [data for (data,) in self._site.sql("SELECT data FROM event ORDER BY id")]
        assert found == self._events, f"the queued writes gave {found}, and not {self._events}"

    def _require_entries(self) -> None:
        cache = self._caller().cache
        moved = {MOVED + key: value for key, value in cache.get_many(KEYS, version=2).items()}
        self._dictionary.require(cache.get_many(KEYS) | moved)

    # ---- one caller

    def call(self, step: Step, caller: Caller) -> None:
        self._dictionary.observe([caller.ask(step.call)])

    def lapse(self, step: Step, caller: Caller) -> None:
        """Let an entry's time run out."""
        observed = caller.ask(replace(step.call, name="touch", key=KEYS[0], timeout=BRIEF_SECONDS))
        time.sleep(BRIEF_SECONDS + LAPSE_SECONDS)
        self._dictionary.observe([observed._replace(call=replace(observed.call, timeout=0))])

    def outage(self, step: Step, caller: Caller) -> None:
        with self._site.outage(step.how):
            observed = caller.ask(step.call)
        if step.call.name == "lock" and observed.result in (CommitOutcomeUnknown, Unavailable):
            assert later.flush(using=self._site.caches["here"])  # its release is queued, so it must be gone then
        elif observed.result is CommitOutcomeUnknown:  # a call that has failed leaves nothing to repeat
            self._dictionary.observe([observed._replace(result=UNSEEN, in_transaction=False)], perhaps=True)
        elif observed.result is not Unavailable:
            self._dictionary.observe([observed])

    def query(self, _step: Step, _caller: Caller) -> None:
        with reads("local", using=self._alias):
            self._site.sql("SELECT max(id) FROM sale")

    def write(self, _step: Step, caller: Caller) -> None:
        self._site.sql("INSERT INTO sale VALUES (NULL)")
        caller.transaction.has_written = True

    def queue(self, step: Step, caller: Caller) -> None:
        """Queue a row, and then reuse its buffer."""
        data = b"%d" % next(self._payloads)
        if caller.is_forked and caller.transaction:
            with suppress(Error):
                self._send(step.how, data)
                raise AssertionError("a child has queued a write in its parent's transaction, which never sends it")
        else:
            self._send(step.how, data)
            (caller.transaction.queued if caller.transaction else self._events).append(data)

    def _send(self, kind: str, data: bytes) -> None:
        buffer = BUFFERS[kind](data)
        if kind in {"bytes", "memoryview"}:
            later.insert(event_model()(data=buffer), using=self._alias)
        else:
            batches.send([("INSERT INTO event(data) VALUES (%s)", [buffer])], using=self._alias)
        if kind != "bytes":
            buffer[0] = ord("?")

    # ---- transactions

    def hook(self, step: Step, caller: Caller) -> None:
        def run() -> None:
            self._hooks_run.append(step.how)
            if step.how == "raises":
                raise HookFailed
            self._require_entries()
            self._require_events(flush=True)

        if caller.transaction.is_atomic:
            transaction.on_commit(run, using=self._alias)
            caller.transaction.hooks.append(step.how)

    def savepoint(self, step: Step, caller: Caller) -> None:
        before = replace(caller.transaction, queued=[*caller.transaction.queued], hooks=[*caller.transaction.hooks])
        maker = step.how.partition(" ")[0]
        is_manual = maker != "atomic"
        blocks = {"atomic": transaction.atomic, "manual": self._manual_savepoint, "raw": self._raw_savepoint}
        with suppress(Undo), blocks[maker](self._alias):
            self._play(step.body, caller)
            if step.how.endswith("rolled back"):
                # Django keeps the hooks of a savepoint that was made by hand.
                caller.transaction = replace(before, hooks=caller.transaction.hooks) if is_manual else before
                raise Undo

    @staticmethod
    @contextmanager
    def _manual_savepoint(alias: str) -> Iterator[None]:
        savepoint = transaction.savepoint(alias)
        try:
            yield
        except Undo:
            transaction.savepoint_rollback(savepoint, alias)
        else:
            transaction.savepoint_commit(savepoint, alias)

    @contextmanager
    def _raw_savepoint(self, _alias: str) -> Iterator[None]:
        self._site.sql("SAVEPOINT raw")
        try:
            yield
        except Undo:
            self._site.sql('ROLLBACK TO "Raw"')
        self._site.sql("RELEASE RAW")

    @contextmanager
    def _raw_transaction(self, alias: str) -> Iterator[None]:
        """End the transaction by SQL, and then let Django end the block in the other way."""
        with transaction.atomic(alias):
            try:
                yield
            except Undo:
                self._site.sql("ROLLBACK")
            else:
                self._site.sql("COMMIT")
                transaction.set_rollback(True, alias)
                return
        raise Undo

    @contextmanager
    def _manual_transaction(self, alias: str, *, forks: bool) -> Iterator[None]:
        """Commit by hand. If it ``forks``, a child commits first, which must send nothing."""

        def commit_in_child() -> None:
            transaction.commit(alias)
            assert later.flush(using=alias)

        transaction.set_autocommit(False, alias)
        try:
            self._site.sql("INSERT INTO sale VALUES (NULL)")
            with transaction.atomic(alias):
                yield
            if forks:
                in_child(commit_in_child)
            transaction.commit(alias)
        finally:
            transaction.rollback(alias)
            transaction.set_autocommit(True, alias)

    def transaction(self, step: Step, caller: Caller) -> None:
        kind, _, end = step.how.partition(" ")
        caller.transaction = Transaction(is_atomic=kind == "atomic", has_written=kind in {"manual", "fork"})
        self._hooks_run = []
        blocks = {"atomic": transaction.atomic, "raw": self._raw_transaction}
        block = blocks.get(kind) or partial(self._manual_transaction, forks=kind == "fork")
        errors: set[type | None] = {Undo}
        raised: type | None = None
        try:
            with ExitStack() as faults, block(self._alias):
                self._play(step.body, caller)
                if end == "rolled back":
                    self._dictionary.end_transaction(repeated=[False])
                    caller.transaction = Transaction(is_atomic=False)
                    raise Undo
                awaited = end == "committed" and caller.transaction.queued and self._dictionary.has_deletions()
                errors = self._expect_commit(caller.transaction, in_outage=end == "outage")
                if end == "outage":
                    faults.enter_context(self._site.outage("refused"))
        except (Undo, HookFailed, OperationalError) as error:
            raised = type(error)
        if kind == "raw" and end == "outage":
            errors = {None}  # atomic() hides the errors of its rollback, so the failure is only logged
        assert raised in errors, f"the transaction raised {raised}, and not one of {errors}"
        hooks = caller.transaction.hooks
        caller.transaction = None
        assert self._hooks_run == (hooks[: hooks.index("raises") + 1] if "raises" in hooks else hooks)
        if end == "committed" and awaited:  # or a request could fill the cache from the rows before them
            self._require_events(flush=False)
        self._require_entries()

    def stall(self, step: Step, caller: Caller) -> None:
        """Delete a key in a transaction whose queued write is slow, but has a long timeout of its own."""
        self._require_events(flush=True)
        data = b"%d" % next(self._payloads)
        caller.transaction = Transaction(is_atomic=True, queued=[data])
        with self._site.stalled(), transaction.atomic(self._alias):
            batches.send([("INSERT INTO event(data) VALUES (%s)", [data])], using=self._alias, timeout=WAIT_SECONDS)
            self._dictionary.observe([caller.ask(replace(step.call, name="delete", key=KEYS[0]))])
            self._expect_commit(caller.transaction, in_outage=False)
        caller.transaction = None
        self._require_events(flush=False)

    def _expect_commit(self, done: Transaction, *, in_outage: bool) -> set[type | None]:
        """Commit in the model, and return the errors that the real block may end with."""
        self._events += done.queued
        repeats = {True} if done.has_written or done.queued else {True, False}
        errors: set[type | None] = {None}
        if in_outage:
            errors = {OperationalError} if repeats == {True} and self._dictionary.has_deletions() else {None}
            if any(state.deleted or state.patterns for state in self._dictionary.states):
                errors.add(OperationalError)
        self._dictionary.end_transaction(repeated=[False] if in_outage else repeats)
        return {HookFailed} if "raises" in done.hooks else errors

    # ---- other callers

    def rival(self, step: Step, _caller: Caller) -> None:
        self._site.threads.submit(self._play, step.body, self._caller(step.how)).result(WAIT_SECONDS)

    def race(self, step: Step, caller: Caller) -> None:
        """Make the first call in this thread, and the others in other threads, all at once."""
        if not step.body:
            return
        start = threading.Barrier(len(step.body), timeout=WAIT_SECONDS)

        def ask(racer: Caller, call: Call) -> Observed:
            start.wait()
            return racer.ask(call)

        rivals = [self._site.threads.submit(ask, self._caller(), each.call) for each in step.body[1:]]
        own = ask(caller, step.body[0].call)
        self._dictionary.observe([own, *(rival.result(WAIT_SECONDS) for rival in rivals)])

    def transfer(self, step: Step, caller: Caller) -> None:
        """Play the body while the leader changes. The site's leader stays while a transaction is open."""
        done = self._site.threads.submit(self._site.transfer, "cache" if caller.transaction else step.how)
        try:
            self._play(step.body, caller)
        finally:
            done.result(WAIT_SECONDS)

    def fork(self, step: Step, caller: Caller) -> None:
        """Play the body in a child, which then leaves the blocks that it has inherited."""
        child = Caller(self._caller().cache, transaction=caller.transaction, is_forked=True)

        def play() -> None:
            self._play(step.body, child)
            for block in reversed([*connections[self._alias].atomic_blocks]):
                with suppress(Error):
                    block.__exit__(None, None, None)
            if not child.transaction:
                assert later.flush(using=self._alias)

        if not caller.transaction and any(each.kind == "queue" for each in step.body):
            assert later.flush(using=self._alias)  # only the writes of one process have an order
        in_child(play)
        self._follow_child(step.body, in_transaction=bool(caller.transaction))

    def _follow_child(self, steps: Iterable[Step], *, in_transaction: bool) -> None:
        """Do in the model what a child has done, which has checked the results itself."""
        for step in steps:
            if step.kind == "call":
                self._dictionary.observe([Observed(step.call, UNSEEN, missed=None, in_transaction=False)])
            elif not in_transaction:
                self._events.append(b"%d" % next(self._payloads))
