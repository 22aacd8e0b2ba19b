"""The model of the cache: a dictionary with expiry, and the deletions that a transaction repeats.

A race or an unknown outcome leaves several possible states, and later results rule them out.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase
from itertools import permutations, product
from typing import Any, NamedTuple

from django_raftsqlite.cache.lock import _number

from .history import KEYS, Call

DEFAULT_TIMEOUT = 3000
MOVED = "moved "
"""Before a key, this stands for its next version."""
UNSEEN = object()
"""The result of a call that nobody saw."""


class Entry(NamedTuple):
    """A live entry. It was made by ``"set"``, by ``"add"``, or by an ``"add after a miss"``."""

    value: int | str
    timeout: int | None
    made_by: str
    is_lock: bool = False


class Observed(NamedTuple):
    """A call and its result. ``in_transaction``: the caller has a transaction open.

    ``missed``: the caller had missed the key. It is None if nobody can know.
    """

    call: Call
    result: Any
    missed: bool | None
    in_transaction: bool


@dataclass
class State:
    """The live entries, and what the open transaction has done to them.

    ``deleted`` has the keys whose deletion is repeated, each with the makers of the entries that are then spared.
    ``patterns`` has the patterns, each with the keys that the transaction has stored since. Once a pattern has
    deleted an entry that was made by ``"add"``, they all spare those: that is ``had_mutex``.
    """

    entries: dict[str, Entry] = field(default_factory=dict)
    deleted: dict[str, frozenset[str]] = field(default_factory=dict)
    patterns: dict[str, frozenset[str]] = field(default_factory=dict)
    added: frozenset[str] = frozenset()
    had_mutex: bool = False

    def copy(self) -> State:
        return State(dict(self.entries), dict(self.deleted), dict(self.patterns), self.added, self.had_mutex)

    def repeated(self) -> State:
        """Return the state after the transaction's deletions were repeated."""
        return State({key: entry for key, entry in self.entries.items() if not self._is_doomed(key, entry)})

    def _is_doomed(self, key: str, entry: Entry) -> bool:
        if entry.is_lock:
            return False
        if key in self.deleted:
            return entry.made_by not in self.deleted[key]
        if self.had_mutex and entry.made_by == "add":
            return False
        return any(fnmatchcase(key, pattern) and key not in spared for pattern, spared in self.patterns.items())


class Effect:
    """One call's effect on a state. Each method is a call of the cache, and returns what that must return."""

    def __init__(self, state: State, observed: Observed) -> None:
        self._state = state
        self._entries = state.entries
        self._observed = observed
        self._key = observed.call.key
        self._value = observed.call.value
        self._timeout = observed.call.timeout
        self._entry = state.entries.get(self._key)

    def get(self) -> Any:
        return self._entry and self._entry.value

    def get_many(self) -> Any:
        return {key: self._entries[key].value for key in KEYS if key in self._entries}

    def ttl(self) -> Any:
        return self._entry.timeout if self._entry else 0

    def set(self) -> None:
        self._store(self._key, self._value, self._timeout)

    def set_many(self) -> Any:
        for key in KEYS[:2]:
            self._store(key, self._value, self._timeout)
        return []

    def set_xx(self) -> bool:
        if self._entry:
            self.set()
        return bool(self._entry)

    def add(self) -> bool:
        if self._entry:
            return False
        self._store(self._key, self._value, self._timeout, "add after a miss" if self._observed.missed else "add")
        if self._observed.in_transaction:
            self._state.added |= {self._key}
        return True

    def lock(self) -> bool:
        if taken := self.add():
            self._entries[self._key] = Entry(_number(self._key), self._timeout, "add", is_lock=True)
        return taken

    def get_or_set(self) -> Any:
        if self._entry:
            return self._entry.value
        self.set()
        return self._value

    def get_or_set_anew(self) -> Any:
        """Replace what a rival has stored meanwhile, since that may come from the rows before the transaction."""
        if not (self._observed.in_transaction and self._key in self._state.deleted):
            return self.get_or_set()
        self.set()
        return self._value

    def delete(self) -> bool:
        return self._delete(self._key)

    def delete_many(self) -> int:
        return sum(self._delete(key) for key in KEYS[:2])

    def delete_pattern(self) -> int:
        count = self._delete_all([key for key in KEYS if fnmatchcase(key, self._key)])
        if self._observed.in_transaction:
            self._state.patterns[self._key] = frozenset(MOVED + key for key in KEYS)
        return count

    def clear(self) -> None:
        self._delete_all([*KEYS, *(MOVED + key for key in KEYS)])
        if self._observed.in_transaction:
            self._state.patterns["**"] = frozenset()

    def incr(self) -> Any:
        if not self._entry:
            return ValueError
        if isinstance(self._entry.value, str):
            return TypeError
        self._entries[self._key] = self._entry._replace(value=self._entry.value + 1)
        return self._entry.value + 1

    def incr_version(self) -> Any:
        if not self._entry:
            return ValueError
        self._entries.pop(MOVED + self._key, None)
        self._store(MOVED + self._key, self._entry.value, DEFAULT_TIMEOUT, self._entry.made_by)
        self._delete(self._key)
        return 2

    def touch(self) -> bool:
        if self._entry:
            self._put(self._key, self._entry._replace(timeout=self._timeout))
        return bool(self._entry)

    def persist(self) -> bool:
        if self._entry:
            self._put(self._key, self._entry._replace(timeout=None))
        return bool(self._entry and self._entry.timeout)

    def _put(self, key: str, entry: Entry) -> None:
        self._entries[key] = entry
        if entry.timeout == 0:
            del self._entries[key]

    def _store(self, key: str, value: int | str, timeout: int | None, made_by: str = "set") -> None:
        old = self._entries.get(key)
        self._put(key, Entry(value, timeout, old.made_by if old else made_by))
        if self._observed.in_transaction:
            self._state.deleted.pop(key, None)
            self._state.patterns = {pattern: spared | {key} for pattern, spared in self._state.patterns.items()}

    def _delete_all(self, keys: Iterable[str]) -> int:
        """Delete the keys of a pattern. One that the transaction has added counts as deleted by its name."""
        count = 0
        for key in keys:
            entry = self._entries.get(key)
            if self._observed.in_transaction and entry and entry.made_by == "add" and not entry.is_lock:
                self._state.had_mutex = True
            if key in self._state.added:
                self._delete(key)
            self._entries.pop(key, None)
            count += bool(entry)
        return count

    def _delete(self, key: str) -> bool:
        old = self._entries.pop(key, None)
        if self._observed.in_transaction:
            if key in self._state.added:
                self._state.deleted[key] = frozenset({"add", "add after a miss"})
            elif old and old.made_by == "add":
                self._state.deleted[key] = frozenset({"add"})
            else:
                self._state.deleted.setdefault(key, frozenset())
        return bool(old)


class Dictionary:
    """The states that the cache can have, given all results so far. The methods raise AssertionError if none is."""

    def __init__(self) -> None:
        self.states = [State()]

    def observe(self, calls: Sequence[Observed], *, perhaps: bool = False) -> None:
        """Apply calls that ran at once, in any order. With ``perhaps``, they may also have had no effect."""
        readings = product(*(_readings(each, in_race=len(calls) > 1) for each in calls))
        orders = [order for reading in readings for order in permutations(reading)]
        found = [after for state in self.states for order in orders for after in _after(state, order)]
        assert found, f"{[(each.call, each.result) for each in calls]} is impossible after any of {self.states}"
        self._keep([*found, *(self.states if perhaps else ())])

    def end_transaction(self, *, repeated: Iterable[bool]) -> None:
        """End the transaction. ``repeated`` lists whether its deletions may have been repeated, or not, or both."""
        self._keep([state.repeated() if each else State(state.entries) for each in repeated for state in self.states])

    def has_deletions(self) -> bool:
        return all(state.deleted or state.patterns for state in self.states)

    def require(self, found: dict[str, Any]) -> None:
        """Keep the states that have exactly these values."""
        fit = [state for state in self.states if {key: each.value for key, each in state.entries.items()} == found]
        assert fit, f"the cache has {found}, and not any of {[state.entries for state in self.states]}"
        self.states = fit

    def _keep(self, states: list[State]) -> None:
        self.states = [state for place, state in enumerate(states) if state not in states[:place]]


def _readings(observed: Observed, *, in_race: bool) -> list[Observed]:
    """Return each meaning that a call can have had."""
    if observed.missed is None and observed.call.name == "add":
        return [observed._replace(missed=False), observed._replace(missed=True)]
    if in_race and observed.call.name == "get_or_set":
        return [observed, observed._replace(call=replace(observed.call, name="get_or_set_anew"))]
    return [observed]


def _after(state: State, calls: Iterable[Observed]) -> Iterator[State]:
    """Yield the state after these calls, if it gives their results."""
    state = state.copy()
    for observed in calls:
        expected = getattr(Effect(state, observed), observed.call.name)()
        if observed.result is not UNSEEN and observed.result != expected:
            return
    yield state
