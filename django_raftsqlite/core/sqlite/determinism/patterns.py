"""A time limit for Django's REGEXP, whose patterns may come from untrusted users.

Python's :mod:`re` backtracks through every way in which a pattern may match. A search can take practically forever,
holds the interpreter lock, and cannot be interrupted: `(a+)+$` on forty letters would cost the cluster a node. Other
engines have limits but give different results, for example on which characters are letters. So a search that may be
slow runs with :mod:`re` in a helper process, under a time limit. Nearly all searches are fast and run in-process.
"""

from __future__ import annotations

import atexit
import importlib
import os
import re
import signal
import subprocess
import weakref
from array import array
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import lru_cache
from math import inf
from operator import itemgetter
from pathlib import Path
from typing import Any, Final, NamedTuple

from ...common.interruptions import InternalTimeoutError, raise_if_interruption
from ...common.processes import start_python
from .. import matcher

TIMEOUT_SECONDS: Final = 5.0
"""The timeout for one REGEXP search in a read, or in a write that is being tested before it enters the log."""
APPLY_TIMEOUT_SECONDS: Final = 120.0
"""The timeout for one REGEXP search while a log entry is applied.

After a timeout, the node cannot apply that entry or any later one, so this limit is generous.
"""

_FAST_STEPS: Final = 3e7
"""The number of steps that :mod:`re` takes in about a tenth of a second."""
_MANY: Final = 1000
_REPEATS: Final = frozenset(["MAX_REPEAT", "MIN_REPEAT", "POSSESSIVE_REPEAT"])

Search = Callable[[Any, Any], Any]


def limited(search: Search, limit: float) -> Search:
    """Wrap Django's ``search(pattern, value)`` so that a search ends within ``limit`` seconds or raises TimeoutError.

    A search that may be slow runs in a helper process. If none can be started, the wrapper raises OSError, unless
    ``limit`` is at least :data:`APPLY_TIMEOUT_SECONDS`. In that case a committed write is being applied and must not
    fail, so the search runs in this process without a limit.
    """

    def regexp(pattern: Any, value: Any) -> Any:
        if not isinstance(pattern, str) or value is None:
            return search(pattern, value)
        text = value if isinstance(value, str) else str(value)
        process = _process_for(pattern, text, limit)
        return search(pattern, text) if process is None else process.search(pattern, text, limit)

    return regexp


def spans(pattern: str, text: str, most: int, limit: float) -> array[int]:
    """Return what :func:`.matcher.spans` does for ``most`` matches, under the same ``limit`` as :func:`limited`."""
    process = _process_for(pattern, text, limit)
    return matcher.spans(pattern, text, most) if process is None else process.spans(pattern, text, most, limit)


def _process_for(pattern: str, text: str, limit: float) -> _Process | None:
    """Return a helper process for a search, or None if the search is to run in this process."""
    if _price(pattern).of(text) <= _FAST_STEPS:
        return None
    try:
        return _take()
    except OSError as error:
        raise_if_interruption(error)
        if limit < APPLY_TIMEOUT_SECONDS:
            raise
        return None  # the write passed a dry run before the commit


def too_slow(pattern: str, limit: float) -> InternalTimeoutError:
    """Return the error for a search that was ended after ``limit`` seconds."""
    return InternalTimeoutError(f"a regular expression took more than {limit:g} s for one text: {pattern[:80]!r}")


def widths(pattern: str) -> tuple[int, int]:
    """Return the least and the greatest length of a match. Raises re.error."""
    least, most = importlib.import_module("re._parser").parse(pattern).getwidth()
    return least, most


def quick_length(pattern: str) -> float:
    """Return the length of text up to which a search with this pattern is quick enough to need no limit."""
    price = _price(pattern)
    spare = _FAST_STEPS / max(price.steps * price.ways, 1.0)
    return float(spare ** (1 / price.loops) - 1) if price.loops else inf if spare >= 1 else -1.0


# The cost of a pattern ---------------------------------------------------------------------------------------


class PatternCost(NamedTuple):
    """An upper bound on the work of searching with a regular expression: ``steps * ways * len(text) ** loops``.

    ``steps`` is the cost of one attempt to match, and ``ways`` is the number of alternatives that backtracking may
    try. ``loops`` counts the parts whose work grows with the text, such as unbounded repeats.
    """

    steps: float = 1.0
    ways: float = 1.0
    loops: int = 0

    def of(self, text: str) -> float:
        """Return the maximum number of steps needed to search the text."""
        return self.steps * self.ways * (len(text) + 1.0) ** self.loops


_ALONE: Final = dict.fromkeys(("ANY", "AT", "IN", "LITERAL", "NOT_LITERAL"), PatternCost()) | {
    "GROUPREF": PatternCost(loops=1)
}
_WITHIN: Final[dict[str, Callable[[Any], Any]]] = {
    "SUBPATTERN": itemgetter(3),
    "ASSERT": itemgetter(1),
    "ASSERT_NOT": itemgetter(1),
    "ATOMIC_GROUP": iter,
}
"""For each regex operation that contains a subpattern, the function that extracts the subpattern.

An unknown operation is assumed to have infinite cost.
"""


@lru_cache(maxsize=1024)
def _price(pattern: str) -> PatternCost:
    try:
        parsed = importlib.import_module("re._parser").parse(pattern)
        items = list(parsed)
        if items and str(items[-1][0]) in _REPEATS:
            least, _, repeated = items[-1][1]
            if least <= 1 and _sum(repeated).loops == 0:
                items[-1:] = repeated  # no match can fail after a final repeat, so one pass is enough
        price = _sum(items)
    except re.error:
        return PatternCost(0.0)  # the search will raise the error
    except Exception as error:
        raise_if_interruption(error)
        return PatternCost(inf)  # the pattern is nested too deeply, or Python's parser has changed
    anchored = items and str(items[0][1]).startswith("AT_BEGINNING") and not parsed.state.flags & re.MULTILINE
    return price if anchored else price._replace(loops=price.loops + 1)  # the search starts at every position


def _sum(items: Iterable[Any]) -> PatternCost:
    steps = 0.0
    ways = 1.0
    loops = 0
    open_loops = 0
    for operation, argument in items:
        price = _price_of_item(str(operation), argument)
        steps += price.steps
        ways *= price.ways
        loops = max(loops, open_loops + price.loops)
        if str(operation) not in {"ASSERT", "ASSERT_NOT", "ATOMIC_GROUP"}:  # no search backtracks into these
            open_loops += price.loops
    return PatternCost(steps, ways, loops)


def _price_of_item(operation: str, argument: Any) -> PatternCost:
    if operation in _WITHIN:
        return _sum(_WITHIN[operation](argument))
    if operation == "BRANCH":
        prices = [_sum(items) for items in argument[1]]
        steps = sum(price.steps for price in prices)
        ways = sum(price.ways for price in prices)
        return PatternCost(steps, ways, max(price.loops for price in prices))
    if operation in _REPEATS:
        return _price_of_repeat(*argument)
    return _ALONE.get(operation, PatternCost(inf))


def _price_of_repeat(least: int, most: int, items: Iterable[Any]) -> PatternCost:
    item = _sum(items)
    if most <= _MANY:
        return PatternCost(item.steps * most, item.ways**most * (most - least + 1), item.loops * most)
    if item.loops or item.ways > 1:
        return PatternCost(inf)  # every repetition can match in several ways
    return item._replace(loops=1)


# The helper processes ----------------------------------------------------------------------------------------

_MATCHER = Path(matcher.__file__).read_text(encoding="utf-8")
"""The helper's code. It is read now, because an upgrade may remove the file under a running node."""


class _Process:
    """A helper process that searches one text at a time for one thread at a time, and exits when its input closes."""

    def __init__(self) -> None:
        """Start the process. Raises OSError."""
        arguments = ["-I", "-S", "-c", _MATCHER, matcher.__file__]  # the path is for `ps`
        # The pipes are unbuffered, because a fork may copy a buffer's lock.
        self.popen = start_python(arguments, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self.popen.stdin is not None
        assert self.popen.stdout is not None
        self.input = self.popen.stdin
        self.output = self.popen.stdout
        _all.add(self)

    def search(self, pattern: str, text: str, limit: float) -> bool:
        """Return whether the pattern matches the text. Raises TimeoutError, OSError or re.error."""
        return self._ask(pattern, text, 0, limit).startswith(matcher.FOUND)

    def spans(self, pattern: str, text: str, most: int, limit: float) -> array[int]:
        """Return the positions of the first ``most`` matches. Raises the same errors as :meth:`search`."""
        return array("q", self._ask(pattern, text, most, limit)[1:])

    def _read_exactly(self, size: int) -> bytes:
        received = bytearray()
        while len(received) < size:
            if not (more := self.output.read(size - len(received))):
                raise OSError("the process that matches regular expressions ended within an answer")
            received += more
        return bytes(received)

    def _ask(self, pattern: str, text: str, most: int, limit: float) -> bytes:
        """Return the first byte of the answer, followed by the positions if any are wanted."""
        encoded = [part.encode(errors="surrogatepass") for part in (pattern, text)]
        unsent = memoryview(b"".join([matcher.REQUEST.pack(limit, most, *map(len, encoded)), *encoded]))
        try:
            while unsent:
                unsent = unsent[self.input.write(unsent) :]
            answer = self.output.read(1)
            if most and answer == matcher.FOUND:
                answer += self._read_exactly(*matcher.SIZE.unpack(self._read_exactly(matcher.SIZE.size)))
        except BaseException:
            self.popen.kill()
            self.end()
            raise
        if not answer:
            self.end()
            if self.popen.returncode == -signal.SIGALRM:
                raise too_slow(pattern, limit)
            raise OSError(
                f"the process that matches the regular expression {pattern[:80]!r} ended with {self.popen.returncode}"
            )
        _idle.append(self)
        if answer == matcher.INVALID:
            raise re.error("this is not a regular expression", pattern[:80])
        return answer

    def end(self) -> None:
        """Close the pipes and wait for the process to exit."""
        self.close()
        self.popen.wait()

    def close(self) -> None:
        """Close the pipes to the process."""
        self.input.close()
        self.output.close()


_idle: list[_Process] = []
_all: weakref.WeakSet[_Process] = weakref.WeakSet()


def _take() -> _Process:
    """Return an idle process, or a new one. Raises OSError."""
    while _idle:
        with suppress(IndexError):  # another thread was faster
            process = _idle.pop()
            if process.popen.poll() is None:
                return process
            process.end()
    return _Process()


def _end() -> None:
    while _idle:
        _idle.pop().end()


def _leave_to_parent() -> None:
    """Close a forked child's copies of the pipes, which would keep the helpers alive after the parent exits."""
    for process in list(_all):
        process.close()
        process.popen.returncode = 0  # the helper is not a child of this process
    _idle.clear()


atexit.register(_end)
os.register_at_fork(after_in_child=_leave_to_parent)
