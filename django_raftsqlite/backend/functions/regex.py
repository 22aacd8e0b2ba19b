"""PostgreSQL's regular expressions, translated for Python's :mod:`re`.

The translation spells out every class of characters and every case, so no result depends on Python's Unicode tables.
A lookup only asks whether there is a match, so it does not matter that the two engines prefer different matches.
See https://www.postgresql.org/docs/15/functions-matching.html#FUNCTIONS-POSIX-REGEXP.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Any, Final, NamedTuple

from ...core.common.interruptions import InternalTimeoutError
from ...core.exceptions import DataError, NotSupportedError
from ...core.sqlite.determinism import patterns
from . import unicode

Ranges = list[tuple[int, int]]

MAX_LENGTH: Final = 10_000
MAX_DEPTH: Final = 50
MAX_TRANSLATED: Final = 1_000_000
LAST: Final = 0x10FFFF
ANY = "(?s:.)"
NOTHING = r"[^\x00-\U0010ffff]"

_CONTROLS: Final = dict(zip("abBefnrtv", "\a\b\\\x1b\f\n\r\t\v", strict=True))
_SHORTHANDS: Final = {"d": "digit", "s": "space", "w": "word"}
_SMALL_CLASSES: Final = {
    "ascii": [(0, 127)],
    "blank": [(9, 9), (32, 32)],
    "cntrl": [(0, 31), (127, 159)],
    "xdigit": [(48, 57), (65, 70), (97, 102)],
}
_BOUNDARIES: Final = {
    "m": "(?<!{0})(?={0})",
    "M": "(?<={0})(?!{0})",
    "y": "(?:(?<!{0})(?={0})|(?<={0})(?!{0}))",
    "Y": "(?:(?<={0})(?={0})|(?<!{0})(?!{0}))",
}


def _invalid(why: str) -> DataError:
    return DataError(f"invalid regular expression: {why}")


def _unsupported(what: str) -> NotSupportedError:
    return NotSupportedError(f'with "compatibility": "postgresql", a regular expression cannot have {what}')


def _complement(ranges: Iterable[tuple[int, int]]) -> Ranges:
    found = []
    start = 0
    for low, high in sorted(ranges):
        if low > start:
            found.append((start, low - 1))
        start = max(start, high + 1)
    return [*found, (start, LAST)] if start <= LAST else found


class Translator:
    """Translates one pattern. The result is valid for texts without a code point above ``highest``."""

    def __init__(self, pattern: str, *, ignores_case: bool, highest: int) -> None:
        if len(pattern) > MAX_LENGTH:
            raise _unsupported(f"more than {MAX_LENGTH} characters")
        self._pattern = pattern
        self._at = 0
        self._ignores_case = ignores_case
        self._highest = highest
        self._dot_stops = self._anchors_at_lines = self._expanded = False
        self._opened = 0
        self._closed: set[int] = set()

    def translate(self) -> str:
        literal = bool(self._take(r"\*\*\*="))
        if not literal:
            self._take(r"\*\*\*:")
            literal = self._options(found[1] if (found := self._take(r"\(\?([a-z]+)\)")) else "")
        if literal:
            return "".join(self._set(self._cases(ord(each))) for each in self._pattern[self._at :])
        translated = self._sequence(0)
        if self._at < len(self._pattern):
            raise _invalid("parentheses () not balanced")
        return translated

    def _options(self, letters: str) -> bool:
        """Apply the embedded options, and return whether the rest of the pattern is plain text."""
        for letter in letters:
            if letter in "be":
                raise _unsupported(f"the option (?{letter})")
            if letter in "ci":
                self._ignores_case = letter == "i"
            elif letter in "tx":
                self._expanded = letter == "x"
            elif letter in "mnpsw":
                self._dot_stops = letter in "mnp"
                self._anchors_at_lines = letter in "mnw"
            elif letter != "q":
                raise _invalid("invalid embedded option")
        return "q" in letters

    def _take(self, pattern: str) -> re.Match[str] | None:
        found = re.compile(pattern, re.ASCII | re.DOTALL).match(self._pattern, self._at)
        if found:
            self._at = found.end()
        return found

    def _skip_comments(self) -> None:
        self._take(r"(?:\s|#[^\n]*|\(\?#[^)]*\)?)*" if self._expanded else r"(?:\(\?#[^)]*\)?)*")

    def _sequence(self, depth: int) -> str:
        if depth > MAX_DEPTH:
            raise _unsupported(f"more than {MAX_DEPTH} levels of parentheses")
        parts = []
        size = 0
        self._skip_comments()
        while self._at < len(self._pattern) and self._pattern[self._at] != ")":
            part = self._constraint(depth)
            parts.append(self._atom(depth) + self._quantifier() if part is None else part)
            if (size := size + len(parts[-1])) > MAX_TRANSLATED:
                raise _invalid("regular expression is too complex")
            self._skip_comments()
        return self._joined(parts, depth)

    def _joined(self, parts: list[str], depth: int) -> str:  # noqa: ARG002 - for a subclass
        return "".join(parts)

    def _boundary(self, letter: str) -> str:
        return _BOUNDARIES[letter].format(self._set(self._class("word")))

    def _group(self, opening: str, depth: int) -> str:
        inner = self._sequence(depth + 1)
        if not self._take(r"\)"):
            raise _invalid("parentheses () not balanced")
        return f"{opening}{inner})"

    def _constraint(self, depth: int) -> str | None:
        """Read something that no quantifier may follow, or return None."""
        if found := self._take(r"[|^$]|\\[AZ]"):
            start, end = (r"(?<![^\n])", r"(?![^\n])") if self._anchors_at_lines else (r"\A", r"\Z")
            return {"^": start, "$": end}.get(found[0], found[0])
        if found := self._take(r"\\([mMyY])|\[\[:([<>]):\]\]"):
            return self._boundary(found[1] or {"<": "m", ">": "M"}[found[2]])
        if found := self._take(r"\(\?<?[=!]"):
            return self._group(found[0], depth)
        return None

    def _atom(self, depth: int) -> str:
        if self._take(r"\(\?:"):
            return self._group("(?:", depth)
        if self._take(r"\("):
            number = self._opened = self._opened + 1
            group = self._group("(", depth)
            self._closed.add(number)
            return group
        if self._take(r"[*+?]|\{[0-9]"):
            raise _invalid("quantifier operand invalid")
        if self._take(r"\."):
            return r"[^\n]" if self._dot_stops else ANY
        if self._take(r"\["):
            return self._bracket()
        if found := self._take(r"\\([1-9])(?![0-9])"):
            if int(found[1]) not in self._closed:
                raise _invalid("invalid backreference number")
            if self._ignores_case:
                raise _unsupported("a back reference while it ignores case")
            return f"(?:{found[0]})"
        item = self._item()
        return self._set(self._cases(item) if isinstance(item, int) else item)

    def _quantifier(self) -> str:
        self._skip_comments()
        if found := self._take(r"[*+?]\??"):
            return found[0]
        if not self._take(r"(?=\{[0-9])"):
            return ""
        found = self._take(r"\{([0-9]{1,3})(?:,([0-9]{0,3}))?\}\??")
        if found is None or not int(found[1]) <= int(found[2] or found[1]) <= 255:
            raise _invalid("invalid repetition count(s)")
        return found[0]

    def _item(self) -> int | Ranges:
        """Read a character, or an escape that stands for a character or for a class."""
        if found := self._take(r"\\([dswDSW])"):
            ranges = self._class(_SHORTHANDS[found[1].lower()])
            return _complement(ranges) if found[1].isupper() else ranges
        if found := self._take(r"\\(?:x([0-9a-fA-F]+)|u([0-9a-fA-F]{4})|U([0-9a-fA-F]{8})|(0[0-7]{0,2}))"):
            return int(found[4], 8) if found[4] else int(found[1] or found[2] or found[3], 16)
        if found := self._take(r"\\(?:([abBefnrtv])|c(.))"):
            return ord(_CONTROLS[found[1]]) if found[1] else ord(found[2]) & 31
        if self._take(r"\\[1-9][0-9]"):
            raise _unsupported("a back reference or an octal escape of two digits")
        if found := self._take(r"[^\\]|\\[^A-Za-z0-9]"):
            return ord(found[0][-1])
        raise _invalid("invalid escape \\ sequence")

    def _bracket(self) -> str:
        negated = self._take(r"\^")
        start = self._at
        ranges: Ranges = []
        while self._at == start or not self._take(r"\]"):
            if self._at == len(self._pattern):
                raise _invalid("brackets [] not balanced")
            if self._take(r"\[[.=]"):
                raise _unsupported("a collating element or an equivalence class")
            found = self._take(r"\[:(.*?)(?::\]|\Z)")
            low = high = self._class(found[1]) if found else self._item()
            if self._take(r"-(?=[^\]])"):
                high = self._item()
                if not (isinstance(low, int) and isinstance(high, int) and low <= high) or self._take(r"-(?=[^\]])"):
                    raise _invalid("invalid character range")
            ranges += low if isinstance(low, list) else self._cases(low, high)
        return self._set(_complement([*ranges, *[(10, 10)] * self._dot_stops]) if negated else ranges)

    def _class(self, name: str) -> Ranges:
        if name in {"graph", "print"}:
            spaces = (
                each for each in unicode.ranges("space") if name == "print" and each[0] not in {9, 0x85, 0x2028}
            )
            return [*unicode.ranges("alnum"), *unicode.ranges("punct"), *spaces]
        if name == "word":
            return [*unicode.ranges("alnum"), (95, 95)]
        if name in {"alnum", "alpha", "digit", "lower", "punct", "space", "upper"}:
            return list(unicode.ranges("alpha" if self._ignores_case and name in {"lower", "upper"} else name))
        if name not in _SMALL_CLASSES:
            raise _invalid("invalid character class")
        return _SMALL_CLASSES[name]

    def _cases(self, low: int, high: Any = None) -> Ranges:
        """Return a character or a range, with the other cases if case is ignored."""
        high = low if high is None else high
        if not self._ignores_case:
            return [(low, high)]
        tables = unicode.lower_mapping(), unicode.upper_mapping()
        if low == high:
            return [(table.get(low, low),) * 2 for table in tables]
        return [(low, high), *((to, to) for table in tables for code, to in table.items() if low <= code <= high)]

    def _merged(self, ranges: Ranges) -> Ranges:
        return _complement([*_complement(ranges), (self._highest + 1, LAST)])

    def _set(self, ranges: Ranges) -> str:
        merged = self._merged(ranges)
        written = (f"\\U{low:08x}" + f"-\\U{high:08x}" * (low < high) for low, high in merged)
        return f"[{''.join(written)}]" if merged else NOTHING


class Prepared(NamedTuple):
    """A translated pattern.

    - ``search`` is the method of the compiled pattern, and ``translated`` its text.
    - ``quick_length``: a text of up to so many characters is surely searched quickly, and needs no time limit.
    - ``symbol``, if given, must be applied to each character of a text before the search.
    """

    search: Callable[[str], Any]
    translated: str
    quick_length: float
    symbol: Callable[[str], str] | None = None


@lru_cache(maxsize=256)
def prepared(pattern: str, ignores_case: int, only_ascii: bool) -> Prepared:
    """Translate a pattern. Raise DataError if PostgreSQL rejects it, and NotSupportedError if we cannot."""
    translator = Translator(pattern, ignores_case=bool(ignores_case), highest=127 if only_ascii else LAST)
    translated = translator.translate()
    try:
        return Prepared(re.compile(translated).search, translated, patterns.quick_length(translated))
    except re.error as error:
        raise _unsupported(f"this form: {error.msg}") from None


def matcher(prepare: Callable[[str, int, bool], Prepared], seconds: float) -> Callable[..., Any]:
    """Return an SQL function that matches a pattern, as ``prepare`` translates it. One text may take ``seconds``."""
    bounded = patterns.limited(lambda pattern, text: re.search(pattern, text) is not None, seconds)

    def matches(text: Any, pattern: Any, ignores_case: int) -> Any:
        if text is None or pattern is None:
            return None
        text = str(text)
        search, translated, quick_length, symbol = prepare(str(pattern), ignores_case, text.isascii())
        if symbol:
            text = "".join(map(symbol, text))
        try:
            return search(text) is not None if len(text) <= quick_length else bounded(translated, text)
        except InternalTimeoutError:
            raise patterns.too_slow(str(pattern), seconds) from None  # nobody would recognize the translation

    return matches
