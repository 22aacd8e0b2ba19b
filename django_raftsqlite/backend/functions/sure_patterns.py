"""Which regular expressions give the same match and the same groups in Python as in PostgreSQL.

Of the matches that begin first, PostgreSQL takes the longest, and Python the first that it finds. They agree on:

- A *decided* pattern: at each choice, the next characters allow only one way to go on. Python prefers to go on
  rather than to stop, so it finds the longest match.
- A *chain*: each part repeats one class of characters, or has a fixed width. Of two matches of a chain, the later
  ends of all parts make a match too. So one match is the longest in every part, and Python finds it first. If all
  repeats are lazy, the same holds for the shortest match, which PostgreSQL then wants.
- A decided pattern that a chain follows.

What this module refuses is part of the functions' answers, and so it never changes either.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import reduce
from itertools import combinations
from operator import or_
from typing import Final, NamedTuple

from ...core.exceptions import NotSupportedError
from . import regex

MAX_LENGTH: Final = 1000
_END: Final = 1
"""The bit that stands for the end of the match in a set of characters.

Such a set is an integer. Each other bit stands for a range of characters that the pattern cannot tell apart.
"""
_MANY: Final = 10**9
_COUNTS: Final = {"": (1, 1), "?": (0, 1), "*": (0, _MANY), "+": (1, _MANY)}
_TOKEN: Final = re.compile(
    r"(?P<atom><[0-9]+>|\\.|\((?:\?(?::|<?[=!]))?|[|)])(?:(?P<count>[*+?]|\{[0-9,]+\})(?P<lazy>\?)?)?"
)


class _Part(NamedTuple):
    """One part of a pattern: a class of ``characters``, a group with ``branches``, or else a constraint such as `^`.

    The part repeats from ``least`` to ``most`` times. ``prefers`` is "longest" for a greedy repeat, "shortest" for a
    lazy one, and empty for a fixed count.
    """

    characters: int = 0
    branches: tuple[tuple[_Part, ...], ...] = ()
    least: int = 1
    most: int = 1
    prefers: str = ""


_Parts = tuple[_Part, ...]


class _UnsureError(Exception):
    """The two engines might find different matches."""


class _Outliner(regex.Translator):
    """A translator that writes each class of characters as its number, such as `<0>`."""

    def __init__(self, pattern: str, *, ignores_case: bool) -> None:
        super().__init__(pattern, ignores_case=ignores_case, highest=regex.LAST)
        self._numbers: dict[tuple[tuple[int, int], ...], int] = {}

    def _set(self, ranges: regex.Ranges) -> str:
        return f"<{self._numbers.setdefault(tuple(self._merged(ranges)), len(self._numbers))}>"

    def _boundary(self, letter: str) -> str:  # noqa: ARG002 - all constraints are alike here
        return r"\A"

    def outline(self) -> tuple[str, dict[str, int]]:
        """Return the translation, and the set of characters for each number in it."""
        text = self.translate().replace(regex.ANY, self._set([(0, regex.LAST)]))
        text = text.replace(r"[^\n]", self._set([(0, 9), (11, regex.LAST)]))
        edges = sorted({edge for ranges in self._numbers for low, high in ranges for edge in (low, high + 1)})
        bits = {edge: 2 << place for place, edge in enumerate(edges)}
        return text, {
            f"<{number}>": sum(bits[high + 1] - bits[low] for low, high in ranges)
            for ranges, number in self._numbers.items()
        }


def _repeated(part: _Part, token: re.Match[str]) -> _Part:
    count = token["count"] or ""
    low, comma, high = count.strip("{}").partition(",")
    least, most = _COUNTS.get(count) or (int(low), int(high or _MANY) if comma else int(low))
    prefers = "" if least == most and not comma else "shortest" if token["lazy"] else "longest"
    return part._replace(least=least, most=most, prefers=prefers)


def _read_group(tokens: Iterator[re.Match[str]], sets: dict[str, int]) -> tuple[_Part, bool]:
    """Read up to the closing parenthesis. Return the group, and whether a group inside it captures."""
    branches: list[list[_Part]] = [[]]
    captures = False
    while (atom := (token := next(tokens))["atom"]) != ")":
        if atom == "|":
            branches.append([])
        elif atom[0] == "(":
            group, within = _read_group(tokens, sets)
            branches[-1] += _group_parts(atom, group, captures_within=within)
            captures = captures or within or atom == "("
        elif atom in {r"\A", r"\Z"}:
            branches[-1].append(_Part())
        elif sets.get(atom):
            branches[-1].append(_repeated(_Part(sets[atom]), token))
        else:  # a back reference, or an empty class
            raise _UnsureError
    return _repeated(_Part(branches=tuple(map(tuple, branches))), token), captures


def _group_parts(opening: str, group: _Part, *, captures_within: bool) -> _Parts:
    """Return the parts that a group adds to its branch. Parentheses that only capture make no difference."""
    looks_around = opening[-1] in "=!"
    # PostgreSQL captures nothing while it looks around, and forgets the captures of earlier repetitions.
    if not group.most or (captures_within and (looks_around or group.most > 1)):
        raise _UnsureError
    if looks_around:
        return (_Part(),)
    return group.branches[0] if group == _Part(branches=group.branches[:1]) else (group,)


def _all_parts(parts: _Parts) -> Iterator[_Part]:
    for part in parts:
        yield part
        for branch in part.branches:
            yield from _all_parts(branch)


def _first(parts: _Parts, following: int) -> int:
    """Return the characters with which the parts may begin. ``following`` are those that may come after them."""
    for part in reversed(parts):
        if part.characters or part.branches:
            own = reduce(or_, (_first(branch, following) for branch in part.branches), part.characters)
            following = own if part.least else own | following
    return following


def _width(parts: _Parts) -> int | None:
    """Return the length that all matches of the parts have, or None."""
    total = 0
    for part in parts:
        width, *others = {_width(branch) for branch in part.branches} or {int(bool(part.characters))}
        if width is None or others or part.least != part.most:
            return None
        total += width * part.least
    return total


def _beginning(parts: _Parts, following: int) -> list[int]:
    """Return the possible characters at each of the first positions, as far as they are fixed."""
    found: list[int] = []
    for place, part in enumerate(parts):
        if part.branches or (part.least, part.most) != (1, 1):
            return [*found, _first(parts[place:], following)]
        found += [part.characters] * bool(part.characters)
    return [*found, following]


def _swallows(run: _Part, parts: _Parts) -> bool:
    """Return whether ``run`` is a class with `*` or `+` that contains every character which ``parts`` can match."""
    is_run = run.characters and run.least <= 1 and run.most == _MANY
    return bool(is_run) and not any(each.characters & ~run.characters for each in _all_parts(parts))


def _are_ordered(branches: tuple[_Parts, ...], following: int) -> bool:
    """Return whether of any two branches either only one can match, or the earlier one gives the longer match."""
    beginnings = [(branch, _beginning(branch, following)) for branch in branches]
    for (earlier, ours), (later, theirs) in combinations(beginnings, 2):
        if any(not one & (other | _END) for one, other in zip(ours, theirs, strict=False)):
            continue
        is_one_run = earlier and not any(part.characters or part.branches for part in earlier[:-1])
        if not (following == _END and is_one_run and _swallows(earlier[-1], later)):  # as in ^\s+|\s+$
            return False
    return True


def _before_chain(parts: _Parts) -> _Parts:
    """Return the parts without the chain at their end."""
    end = len(parts)
    while end:
        part, *after = parts[end - 1 : end + 1]
        once = (part._replace(least=1, most=1),)
        is_prefix = part.most == 1 and after and _swallows(after[0], once)  # as in (www\.)?[^/]+
        if part.branches and _width(once if is_prefix else (part,)) is None:
            break
        end -= 1
    return parts[:end]


def _is_decided(part: _Part, following: int) -> bool:
    first = _first((part._replace(least=1),), _END)
    if (part.least, part.most) != (1, 1) and first & _END:
        return False
    if part.least != part.most and first & following:
        return False
    if part.most > 1:
        following |= first
    return _are_ordered(part.branches, following) and all(_agree(branch, following) for branch in part.branches)


def _agree(parts: _Parts, following: int) -> bool:
    """Return whether the parts are decided, apart from a chain at the end of the whole pattern."""
    decided = _before_chain(parts) if following == _END else parts
    following = _first(parts[len(decided) :], following)
    for part in reversed(decided):
        if not _is_decided(part, following):
            return False
        following = _first((part,), following)
    return True


def _is_sure(pattern: str, *, ignores_case: bool) -> bool:
    outline, sets = _Outliner(pattern, ignores_case=ignores_case).outline()
    try:
        whole, _ = _read_group(_TOKEN.finditer(f"{outline})"), sets)
    except _UnsureError:
        return False
    parts = _group_parts("(", whole, captures_within=False)
    if any(part.prefers == "shortest" for part in _all_parts(parts)):
        return not any(part.branches or part.prefers == "longest" for part in parts)
    return _agree(parts, _END)


def check(pattern: str, *, ignores_case: bool) -> None:
    """Raise NotSupportedError unless both engines surely find the same match, and DataError for a bad pattern."""
    if len(pattern) > MAX_LENGTH:
        raise NotSupportedError(f"a regular expression that extracts or replaces has at most {MAX_LENGTH} characters")
    if not _is_sure(pattern, ignores_case=ignores_case):
        raise NotSupportedError(
            f"the regular expression {pattern!r:.80} cannot extract or replace text, because PostgreSQL might choose "
            "another match. Let alternatives and optional groups begin with different characters, do not mix lazy "
            "and greedy repeats, and use no back reference and no group within a repeated group"
        )
