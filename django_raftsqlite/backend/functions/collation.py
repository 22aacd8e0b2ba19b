"""Sort keys for text, after the Unicode Collation Algorithm (https://www.unicode.org/reports/tr10/).

A key is bytes in levels, with a zero between them: the letters, their accents, their case, and the text itself.
Each order is a function that returns the key. Those of ICU are also collations of the same name.

A line of ``data/collation.txt`` has a character or a contraction as code points, its kind, and its weights on three
levels in hexadecimal. The kind says how glibc treats it: "." by its weights, "*" as punctuation, "?" as unknown.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import cache, partial
from typing import Any, Final

from . import arrays, json
from .unicode import read_data

EN_US: Final = "pg2_en_us"
"""The order of glibc's en_US.UTF-8, in which spaces and punctuation only break ties."""
ICU: Final = "pg2_icu"
"""ICU's root order, in which spaces and punctuation come before digits and letters."""
CASELESS: Final = "pg2_caseless"
"""ICU's root order on two levels, in which texts that differ only in case are equal."""

_PLAIN: Final = b"\1"
"""The weight for "no accent" and for "lower case". It is the least, so it is stripped from the end of a level."""
_GLIBC_IDEOGRAPHS: Final = range(0x4E00, 0x9FA6)
_SYLLABLES: Final = range(0xAC00, 0xD7A4)

_INVISIBLE = b"\xc0"
_PUNCTUATION = b"\xc1"
"""Two bytes that never occur in UTF-8.

In the last level of a key, one precedes each invisible or punctuation character beyond ASCII. That sorts the
character after the ASCII characters of its kind.
"""
_SPELLING_ORDER: Final = bytes(
    dict.fromkeys(
        [
            *(0xFF, 0xFE),  # the places of the zero between levels, and of an unknown character
            *(*range(9), *range(14, 32), 127, *_INVISIBLE),
            *(point for point in range(128) if not chr(point).isalnum() and chr(point) != "$"),
            *(*_PUNCTUATION, *range(256)),
        ]
    )
)
_SPELL: Final = bytes.maketrans(_SPELLING_ORDER, bytes(range(256)))
"""The translation of UTF-8 into the last level of :data:`EN_US`."""
_UNKNOWN: Final = b"\1"


def implicit_weight(point: int) -> bytes:
    """Return the primary weight of a character that the table lacks. The common ideographs come first."""
    if 0x4E00 <= point <= 0x9FFF:
        return bytes([0xFD, *(digit + 1 for digit in divmod(point - 0x4E00, 255))])
    return bytes([0xFE, (point >> 14) + 1, (point >> 7 & 127) + 1, (point & 127) + 1])


@cache
def _table() -> dict[str, str]:
    words = read_data("collation.txt").split()
    return dict(zip(words[::2], words[1::2], strict=True))


def _listed(unit: str) -> tuple[str, list[bytes]]:
    """Return the kind and the weights of a character or a contraction."""
    if line := _table().get("+".join([f"{ord(each):x}" for each in unit])):
        kind, *levels = line.split(",")
        return kind, list(map(bytes.fromhex, levels))
    if (point := ord(unit)) in _SYLLABLES:  # Hangul sorts by its two or three letters
        rest, last = divmod(point - _SYLLABLES.start, 28)
        letters = (0x1100 + rest // 21, 0x1161 + rest % 21, 0x11A7 + last)[: 3 if last else 2]
        return "?", [b"".join(level) for level in zip(*(_listed(chr(each))[1] for each in letters), strict=True)]
    return "." if point in _GLIBC_IDEOGRAPHS else "?", [implicit_weight(point), _PLAIN, _PLAIN]


def _in_icu(unit: str) -> list[bytes]:
    return [*_listed(unit)[1], unit.encode()]


def _in_glibc(unit: str) -> list[bytes]:
    kind, levels = _listed(unit)
    if kind == "?":
        return [b"", b"", b"", _UNKNOWN]
    if kind == "*":
        mark = b"" if unit.isascii() else _PUNCTUATION if levels[0] else _INVISIBLE
        return [b"", b"", b"", (mark + unit.encode()).translate(_SPELL)]
    return [*levels, unit.encode().translate(_SPELL)]


class _Weights(dict[str, list[bytes]]):
    """The four levels of each character and contraction in one order, computed at first use by any thread."""

    def __init__(self, compute: Callable[[str], list[bytes]]) -> None:
        self._compute = compute

    def __missing__(self, unit: str) -> list[bytes]:
        found = self._compute(unit)
        if len(self) < 20_000:
            self[unit] = found
        return found

    def levels(self, text: str) -> list[bytes]:
        """Return the four levels of a text that is not empty."""
        units = _units().findall(text) if _candidates().search(text) else text
        letters, accents, cases, spelling = map(b"".join, zip(*map(self.__getitem__, units), strict=True))
        return [letters, accents.rstrip(_PLAIN), cases.rstrip(_PLAIN), spelling]


_IN_ICU = _Weights(_in_icu)
_IN_GLIBC = _Weights(_in_glibc)


@cache
def _contractions() -> list[str]:
    """Return the sequences that have weights of their own, the longest first. Most are Thai or Lao syllables."""
    found = ("".join(chr(int(each, 16)) for each in points.split("+")) for points in _table() if "+" in points)
    return sorted(found, key=len, reverse=True)


@cache
def _candidates() -> re.Pattern[str]:
    return re.compile("".join(f"[{''.join({each[place] for each in _contractions()})}]" for place in (0, 1)))


@cache
def _units() -> re.Pattern[str]:
    return re.compile(f"(?s)(?={_candidates().pattern})(?:{'|'.join(_contractions())})|.")


def _ascii_tables(weights: _Weights) -> tuple[bytes, bytes, bytes]:
    """Return the arguments of `bytes.translate()` for letters and for cases, and the bytes that both ignore."""
    rows = [weights[chr(point)] for point in range(128)]
    letters, cases = (b"".join(row[level] or b"\0" for row in rows).ljust(256) for level in (0, 2))
    return letters, cases, bytes(point for point, row in enumerate(rows) if not row[0])


_glibc_ascii, _icu_ascii = (cache(partial(_ascii_tables, each)) for each in (_IN_GLIBC, _IN_ICU))


def en_us(text: Any) -> Any:
    """`pg2_en_us(text)`: return the key, which differs for any two texts. Any other value stays as it is."""
    if type(text) is not str:
        return text
    if text.isascii():
        data = text.encode()
        (letters, cases, ignored) = _glibc_ascii()
        case = data.translate(cases, ignored).rstrip(_PLAIN)
        return b"\0".join((data.translate(letters, ignored), b"", case, data.translate(_SPELL)))
    levels = _IN_GLIBC.levels(text)
    return b"\0".join([*levels, text.encode()] if _UNKNOWN in levels[3] else levels)


def text_of(key: Any) -> Any:
    """`pg2_en_us_text(key)`: return the text that has this key."""
    if type(key) is not bytes:
        return key
    spelling, _, text = key.split(b"\0", 3)[3].partition(b"\0")
    return (text or spelling.translate(_SPELLING_ORDER).translate(None, _INVISIBLE + _PUNCTUATION)).decode()


def icu(text: Any) -> Any:
    """`pg2_icu(text)`: return the key, which differs for any two texts."""
    if type(text) is not str:
        return text
    if text.isascii():
        data = text.encode()
        (letters, cases, ignored) = _icu_ascii()
        case = data.translate(cases, ignored).rstrip(_PLAIN)
        return b"\0".join((data.translate(letters, ignored), b"", case, data))
    return b"\0".join(_IN_ICU.levels(text))


def caseless(text: Any) -> Any:
    """`pg2_caseless(text)`: return the key, which is the same for texts that differ only in case."""
    if type(text) is not str:
        return text
    if text.isascii():
        letters, _, ignored = _icu_ascii()
        return text.encode().translate(letters, ignored) + b"\0"
    return b"\0".join(_IN_ICU.levels(text)[:2])


CONTAINER_ORDERS: Final = {
    f"{EN_US}_json": partial(json.order, text_key=en_us),
    f"{EN_US}_array": partial(arrays.order, text_key=en_us),
}
"""The counterparts of the collations `pg1_json` and `pg1_array`, each with the function that returns its key."""


FUNCTIONS: Final[dict[tuple[str, int], Callable[..., Any]]] = {
    (EN_US, 1): en_us,
    (f"{EN_US}_text", 1): text_of,
    (ICU, 1): icu,
    (CASELESS, 1): caseless,
    **{(f"{name}_order", 1): order for name, order in CONTAINER_ORDERS.items()},
}
COLLATIONS: Final = {ICU: icu, CASELESS: caseless, **CONTAINER_ORDERS}
