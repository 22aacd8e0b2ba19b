"""The checker for keys that hold one value, or none: no read is older than an acknowledged write.

Every value is put once. A read needs a *source*: a write of its answer that has not failed, and that began before the
read ended. The source of a miss is a deletion, or the empty key at the beginning. A source is *outdated* if a whole
operation between its end and the read's start shows the key in another state. That operation is an acknowledged
write, or another read. A write with an unknown outcome may take effect at any later time, so it ends only when its
value has been read.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from math import inf

from .record import PRESENT, Anomaly, Get, Operation, Put


def check_registers(operations: Iterable[Operation]) -> list[Anomaly]:
    """Return the anomalies among the operations that consist of one Put or one Get."""
    by_key: dict[str, list[Operation]] = defaultdict(list)
    for operation in operations:
        match operation.steps:
            case (Put(key) | Get(key),):
                by_key[key].append(operation)
    return [anomaly for key, its_own in by_key.items() for anomaly in _Register(key, its_own).check()]


class _Register:
    def __init__(self, key: str, operations: Sequence[Operation]) -> None:
        self._key = key
        beginning = Operation("the beginning", "", "every node", -1, -1, "ok", (Put(key, None),))
        self._writes = [beginning, *(each for each in operations if isinstance(each.steps[0], Put))]
        self._answered = [each for each in operations if each.outcome == "ok"]
        self._reads = [each for each in self._answered if isinstance(each.steps[0], Get)]

    def check(self) -> Iterator[Anomaly]:
        for read in self._reads:
            begun = [write for write in self._writes if write.invoked < read.completed and _agree(write, read)]
            sources = [write for write in begun if write.outcome != "failed"]
            if not begun:
                yield Anomaly("unwritten value", f"{self._key} gave a value that nobody had written", (read,))
            elif not sources:
                yield Anomaly("failed write", f"{self._key} gave the value of a write that failed", (*begun, read))
            elif all(self._between(source, read) for source in sources):
                kind = "false miss" if _value(read) is None else "stale read"
                involved = (sources[-1], self._between(sources[-1], read), read)
                yield Anomaly(kind, f"{self._key} gave a state that had been replaced", involved)

    def _between(self, source: Operation, read: Operation) -> Operation | None:
        """Return an operation that makes ``source`` outdated for ``read``, if there is one."""
        end = self._end(source)
        between = (each for each in self._answered if end < each.invoked and each.completed < read.invoked)
        return next((each for each in between if not _agree(source, each)), None)

    def _end(self, write: Operation) -> float:
        """Return the time by which a write had taken effect."""
        value = _value(write)
        seen = [] if value is None else [read.completed for read in self._reads if _value(read) == value]
        return min([write.completed if write.outcome == "ok" else inf, *seen])


def _agree(write: Operation, other: Operation) -> bool:
    """Return whether ``other`` shows the state that ``write`` leaves."""
    return _value(write) is not None if _value(other) == PRESENT else _value(write) == _value(other)


def _value(operation: Operation) -> str | None:
    return operation.steps[0].value
