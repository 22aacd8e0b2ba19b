"""Django's REGEXP, for patterns that anybody may type.

Python's :mod:`re` tries all ways in which a pattern may match. That can take practically forever, holds the
interpreter lock meanwhile, and cannot be interrupted: `(a+)+$` and forty letters would cost the group a node. Other
engines have limits, but also give other answers: some treat other characters as letters. So a search that may take
long runs in the same :mod:`re` in another process, with a time limit. All others, nearly all, run here.
"""

from __future__ import annotations

import atexit
import importlib
import os
import re
import signal
import subprocess
import weakref
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import lru_cache
from math import inf, prod
from operator import itemgetter
from pathlib import Path
from typing import Any, Final, NamedTuple

from ...common.interpreter import interpreter
from .. import matcher

TIMEOUT_SECONDS: Final = 5.0
"""Seconds for one text, where somebody reads or tries a write."""
APPLY_TIMEOUT_SECONDS: Final = 120.0
"""Seconds for one text when a write is applied, which was tried: beyond them this node is stuck."""

_FAST_STEPS: Final = 3e7
"""What :mod:`re` tries in about a tenth of a second."""
_MANY: Final = 1000
_REPEATS: Final = frozenset(["MAX_REPEAT", "MIN_REPEAT", "POSSESSIVE_REPEAT"])

Search = Callable[[Any, Any], Any]


def limited(search: Search, limit: float) -> Search:
    """Django's ``search(pattern, value)``, which comes to an end within ``limit`` seconds or raises TimeoutError.

    Raises OSError where another process is needed and cannot be had.
    """

    def regexp(pattern: Any, value: Any) -> Any:
        if not isinstance(pattern, str) or value is None:
            return search(pattern, value)
        text = value if isinstance(value, str) else str(value)
        if _price(pattern).of(text) <= _FAST_STEPS:
            return search(pattern, text)
        try:
            process = _take()
        except OSError:
            if limit < APPLY_TIMEOUT_SECONDS:
                raise
            return search(pattern, text)  # it was tried before it was committed
        return process.search(pattern, text, limit)

    return regexp


# What a pattern costs ----------------------------------------------------------------------------------------


class PatternCost(NamedTuple):
    """The cost of a pattern: ``steps`` for one way to match at one place of a text, times the number of ``ways``,
    times
    the length of the text for each of the ``loops``.
    """

    steps: float = 1.0
    ways: float = 1.0
    loops: int = 0

    def of(self, text: str) -> float:
        """How many steps the search of a text takes at most."""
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
"""Where the parts of a pattern have others. What is in neither is newer than this, and may cost anything."""


@lru_cache(maxsize=1024)
def _price(pattern: str) -> PatternCost:
    try:
        parsed = importlib.import_module("re._parser").parse(pattern)
        items = list(parsed)
        if items and str(items[-1][0]) in _REPEATS:
            least, _, repeated = items[-1][1]
            if least <= 1 and _sum(repeated).loops == 0:
                items[-1:] = repeated  # behind it nothing can fail, so that it is gone through once
        price = _sum(items)
    except re.error:
        return PatternCost(0.0)  # which `re` is to say
    except Exception:
        return PatternCost(inf)  # nested too deep for this process, or a Python that is newer than this
    anchored = items and str(items[0][1]).startswith("AT_BEGINNING") and not parsed.state.flags & re.MULTILINE
    return price if anchored else price._replace(loops=price.loops + 1)  # it is tried at each place


def _sum(items: Iterable[Any]) -> PatternCost:
    prices = [_price_of_item(str(operation), argument) for operation, argument in items]
    steps, ways = sum(price.steps for price in prices), prod(price.ways for price in prices)
    return PatternCost(steps, ways, sum(price.loops for price in prices))


def _price_of_item(operation: str, argument: Any) -> PatternCost:
    if operation in _WITHIN:
        return _sum(_WITHIN[operation](argument))
    if operation == "BRANCH":
        prices = [_sum(items) for items in argument[1]]
        steps, ways = sum(price.steps for price in prices), sum(price.ways for price in prices)
        return PatternCost(steps, ways, max(price.loops for price in prices))
    if operation in _REPEATS:
        return _price_of_repeat(*argument)
    return _ALONE.get(operation, PatternCost(inf))


def _price_of_repeat(least: int, most: int, items: Iterable[Any]) -> PatternCost:
    item = _sum(items)
    if most <= _MANY:
        return PatternCost(item.steps * most, item.ways**most * (most - least + 1), item.loops * most)
    if item.loops or item.ways > 1:
        return PatternCost(inf)  # each time in any of its ways
    return item._replace(loops=1)


# The other processes -----------------------------------------------------------------------------------------


class _Process:
    """Searches one text at a time, for one thread at a time; it ends when its input does."""

    def __init__(self) -> None:
        """Raises OSError."""
        command = [interpreter(), "-I", "-S", str(Path(matcher.__file__))]
        # In a session of its own, since Ctrl-C is not meant for it; without buffers, whose locks a fork may copy.
        self.popen = subprocess.Popen(  # noqa: S603 - nothing in the command is anybody's input
            command, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True
        )
        assert self.popen.stdin is not None
        assert self.popen.stdout is not None
        self.input, self.output = self.popen.stdin, self.popen.stdout
        _all.add(self)

    def search(self, pattern: str, text: str, limit: float) -> bool:
        """Raises TimeoutError, OSError, re.error."""
        said = [part.encode(errors="surrogatepass") for part in (pattern, text)]
        left = memoryview(b"".join([matcher.REQUEST.pack(limit, *map(len, said)), *said]))
        try:
            while left:
                left = left[self.input.write(left) :]
            answer = self.output.read(1)
        except BaseException:
            self.popen.kill()
            self.end()
            raise
        if not answer:
            self.end()
            if self.popen.returncode == -signal.SIGALRM:
                raise TimeoutError(f"a regular expression took more than {limit:g} s for one text: {pattern[:80]!r}")
            raise OSError(f"a process that searched for {pattern[:80]!r} ended with {self.popen.returncode}")
        _idle.append(self)
        if answer == matcher.INVALID:
            raise re.error("this is not a regular expression", pattern[:80])
        return answer == matcher.FOUND

    def end(self) -> None:
        """End it, unless it has ended."""
        self.close()
        self.popen.wait()

    def close(self) -> None:
        """Let go of it."""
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
    """A forked child has copies of the pipes, which would keep the processes alive after its parent."""
    for process in list(_all):
        process.close()
        process.popen.returncode = 0  # not its child
    _idle.clear()


atexit.register(_end)
os.register_at_fork(after_in_child=_leave_to_parent)
