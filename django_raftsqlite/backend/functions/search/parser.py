"""The division of text into tokens, as by PostgreSQL's default parser.

The kinds of tokens are described at https://www.postgresql.org/docs/15/textsearch-parsers.html. A hyphenated word
and a URL are each followed by their parts. The time is linear in the length of the text.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from enum import Enum, auto
from typing import Final

from ..words import LETTER, MARK, SPACE, classes


class Kind(Enum):
    """The kinds of tokens, as far as dictionaries or headlines tell them apart."""

    WORD = auto()
    HYPHENATED = auto()
    NAME = auto()  # a word with digits, an email address, a host or a path
    HYPHENATED_NAME = auto()
    URL = auto()
    NUMBER = auto()
    BLANK = auto()
    TAG = auto()
    MARKUP = auto()  # a protocol or an entity


Span = tuple[Kind, int, int]
"""A token's kind, start and end."""

WHITE: Final = f" \t\n\r\f\v{SPACE}"
"""White space, in the result of :func:`~..words.classes`."""

_ALPHA: Final = f"A-Za-z{LETTER}"
_PART: Final = f"(?:[{_ALPHA}]|[0-9]+[{_ALPHA}{MARK}])[{_ALPHA}{MARK}0-9]*"
_STEP: Final = rf"/(?:[.~]/)*(?:[.~]?\w[\w-]*(?:\.\w[\w-]*)*|\.\.(?![^/{WHITE}]))"
_EXPONENT: Final = "[eE][-+]?[0-9]+"


def _pattern(text: str) -> re.Pattern[str]:
    return re.compile(text, re.ASCII | re.DOTALL)


_BLANK: Final = _pattern(f".[^-+&/<0-9{_ALPHA}]*")
_IGNORED: Final = _pattern(".[^<]*")
_WORD: Final = _pattern(f"[{_ALPHA}{MARK}0-9]+")
_DIGIT: Final = _pattern("[0-9]")
_PARTS: Final = _pattern(f"(?:-{_PART})+")
_SCIENTIFIC: Final = _pattern(f"[0-9]+{_EXPONENT}")
_VERSION: Final = _pattern(r"[0-9]+(?:\.[0-9]+){2,}")
_NUMBER: Final = _pattern(rf"[-+]?[0-9]+(?:\.[0-9]+)?(?:{_EXPONENT})?")
_LABELS: Final = _pattern("[A-Za-z0-9]+(?:[-_.][A-Za-z0-9]+)*")
_LAST_DOMAIN: Final = _pattern(r".*\.[A-Za-z]{2,}(?![A-Za-z0-9])")
_PORT: Final = _pattern(":[0-9]+")
_URL_PATH: Final = _pattern(r"/[!#-;=?-\[\]_a-z~]+")
_PATH: Final = _pattern(f"(?:{_STEP})+")
_EXTENSIONS: Final = _pattern(rf"(?:\.\w[\w-]*)+(?:{_STEP})*")
_RELATIVE_PATH: Final = _pattern(rf"(?:~\w[\w-]*(?:\.\w[\w-]*)*|\.\.(?![^/{WHITE}])|[.~]{_STEP})(?:{_STEP})*")
_EMPTY_STEPS: Final = _pattern("(?:/[.~](?=/))*")
_ENTITY: Final = _pattern(f"&(?:[A-Za-z:_][-{_ALPHA}0-9:_.]*|#[0-9]+|#[xX][0-9A-Fa-f]+);")
_TAG_NAME: Final = _pattern(f"<(?:/[A-Za-z]|[A-Za-z:_])[-{_ALPHA}0-9:_.]*")
_ATTRIBUTES: Final = _pattern(rf"""(?:[-\w=#/:.&?%~{WHITE}]|"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*')*>""")


def tokens(text: str) -> Iterator[tuple[Kind, str]]:
    """Yield the kind and the text of each token."""
    return ((kind, text[start:end]) for kind, start, end in _Parser(classes(text)).spans())


class _Parser:
    """One pass over one text. The attributes remember what was searched in vain, so that it is searched once."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._in_script = False
        self._labels_end = self._domain_end = self._no_path_before = 0
        self._last_comment_end = text.rfind("-->")
        self._hosts_after_at: dict[int, int] = {}

    def spans(self) -> Iterator[Span]:
        text = self._text
        start = 0
        while start < len(text):
            first = text[start]
            if first == "<" and (end := self._tag(start)):
                found = [(Kind.TAG, start, end)]
            elif self._in_script:
                found = [(Kind.BLANK, start, self._end(_IGNORED, start))]
            elif first.isalnum():  # only ASCII and LETTER get here
                found = self._address(start) or self._word(start)
            else:
                found = [self._sign(start)]
            yield from found
            start = found[-1][2]

    def _end(self, pattern: re.Pattern[str], start: int) -> int:
        """Return the end of the pattern's match at ``start``, or 0."""
        match = pattern.match(self._text, start)
        return match.end() if match else 0

    def _tag(self, start: int) -> int:
        text = self._text
        if text.startswith("<!--", start):
            return text.find("-->", start + 4) + 3 if start + 4 <= self._last_comment_end else 0
        if text.startswith(("<?x", "<!D", "<!d"), start):
            return self._end(_ATTRIBUTES, start + 3)
        end = self._end(_TAG_NAME, start)
        if not end or end == len(text):
            return 0
        if text[end] not in f">{WHITE}":
            return end + 2 if text.startswith("/>", end) else 0
        name = text[start + 1 : end].lower()
        if name in {"script", "style", "/script", "/style"}:
            self._in_script = name[0] != "/"
        return self._end(_ATTRIBUTES, end)

    def _sign(self, start: int) -> Span:
        """Read a token that begins with neither a letter nor a digit."""
        first = self._text[start]
        if first in "-+" and (end := self._end(_NUMBER, start)):
            return (Kind.BLANK, start, start + 1) if self._end(_VERSION, start + 1) else (Kind.NUMBER, start, end)
        if first == "&" and (end := self._end(_ENTITY, start)):
            return Kind.MARKUP, start, end
        if first in "/.~" and (end := self._path(start) if first == "/" else self._end(_RELATIVE_PATH, start)):
            return Kind.NAME, start, end
        return Kind.BLANK, start, self._end(_BLANK, start)

    def _path(self, start: int) -> int:
        if start < self._no_path_before:
            return 0
        end = self._end(_PATH, start)
        if not end:
            self._no_path_before = self._end(_EMPTY_STEPS, start)
        return end

    def _address(self, start: int) -> list[Span]:
        """Read an email address, a host or a URL, if one begins here."""
        if self._text[start] == LETTER or self._end(_SCIENTIFIC, start):
            return []
        if start >= self._labels_end:
            self._labels_end, self._domain_end = self._labels(start)
        if end := self._host_after_at(self._labels_end):
            return [(Kind.NAME, start, end)]
        if self._text.find(".", start, self._domain_end) < 0:
            return []
        host = self._with_port(self._domain_end)
        if end := self._end(_URL_PATH, host):
            return [(Kind.URL, start, end), (Kind.NAME, start, host), (Kind.NAME, host, end)]
        return [(Kind.NAME, start, host)]

    def _labels(self, start: int) -> tuple[int, int]:
        """Return the end of a series of labels such as "a-1.org.2", and that of its last possible domain, or 0."""
        end = self._end(_LABELS, start)
        domain = _LAST_DOMAIN.match(self._text, start, end)
        return end, domain.end() if domain else 0

    def _with_port(self, end: int) -> int:
        return end and (self._end(_PORT, end) or end)

    def _host_after_at(self, at: int) -> int:
        """Return the end of the host after an "@" at this place, or 0. The start of another address is no host."""
        chain = []
        place = at
        while self._text.startswith("@", place) and place not in self._hosts_after_at:
            end, domain = (0, 0) if self._end(_SCIENTIFIC, place + 1) else self._labels(place + 1)
            chain.append((place, end, domain))
            if not end:
                break
            place = end
        for place, end, domain in reversed(chain):
            self._hosts_after_at[place] = 0 if self._hosts_after_at.get(end) else self._with_port(domain)
        return self._hosts_after_at.get(at, 0)

    def _word(self, start: int) -> list[Span]:
        """Read a word or a number, or the path, protocol or email address that begins with it."""
        text = self._text
        end = self._end(_WORD, start)
        word = text[start:end]
        if word.isdigit() or self._end(_SCIENTIFIC, start):
            if word.isdigit() and (path := self._path(end)):
                return [(Kind.NAME, start, path)]
            return [(Kind.NUMBER, start, self._end(_VERSION, start) or self._end(_NUMBER, start))]
        has_digit = _DIGIT.search(word) is not None
        if not has_digit and word.isascii() and text.startswith("://", end):
            return [(Kind.MARKUP, start, end + 3)]
        if has_digit or word.isascii():
            longer = self._host_after_at(end) or self._path(end) or self._end(_EXTENSIONS, end)
            if longer:
                return [(Kind.NAME, start, longer)]
        if last := self._end(_PARTS, end):
            return list(self._hyphenated(start, last))
        return [(Kind.NAME if has_digit else Kind.WORD, start, end)]

    def _hyphenated(self, start: int, end: int) -> Iterator[Span]:
        text = self._text
        yield Kind.HYPHENATED_NAME if _DIGIT.search(text, start, end) else Kind.HYPHENATED, start, end
        for part in text[start:end].split("-"):
            stop = start + len(part)
            yield Kind.NAME if _DIGIT.search(part) else Kind.WORD, start, stop
            if text.startswith("-", stop) and self._end(_WORD, stop + 1):
                yield Kind.BLANK, stop, stop + 1
            start = stop + 1
