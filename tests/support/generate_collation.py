"""Write the frozen table of sort weights: ``python -m tests.support.generate_collation /usr/share/unicode``.

The argument is a folder with version 15.0 of Unicode's default collation table (allkeys.txt) and of its character
database, such as Debian's package unicode-data. ``backend/functions/collation.py`` describes the format.
A released table must never change.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from django_raftsqlite.backend.functions.collation import implicit_weight

from .generate_unicode import TARGET as OTHER_TABLES
from .generate_unicode import properties

TARGET = OTHER_TABLES.with_name("collation.txt")
GLIBC_VERSION = 9.0
"""The Unicode version of the locale en_US since glibc 2.28."""
IMPLICIT = range(0xFB00, 0xFC00)
"""The primary weights that stand, together with the next weight, for an ideograph's code point."""


class Element(NamedTuple):
    """A collation element. A ``variable`` one is a space, a punctuation mark or a symbol other than a currency's."""

    variable: bool
    primary: int
    secondary: int
    tertiary: int


def read_elements(path: Path) -> Iterator[tuple[str, list[Element]]]:
    """Yield each character or contraction with its elements."""
    for points, listed in re.findall(r"(?m)^(\w[\w ]+); (\S+)", path.read_text(encoding="utf-8")):
        found = re.findall(r"\[([.*])(\w+)\.(\w+)\.(\w+)]", listed)
        yield (
            "".join(chr(int(each, 16)) for each in points.split()),
            [Element(kind == "*", *(int(each, 16) for each in weights)) for kind, *weights in found],
        )


def without_ideographs(elements: list[Element]) -> Iterator[Element]:
    """Replace each pair of implicit elements by one, whose primary weight is the negative code point."""
    rest = iter(elements)
    for each in rest:
        if each.primary in IMPLICIT:
            yield each._replace(primary=-((each.primary & 0x3F) << 15 | next(rest).primary & 0x7FFF))
        else:
            yield each


def primary_bytes(table: dict[str, list[Element]]) -> dict[int, bytes]:
    """Number the primary weights in their order: one byte for those of ASCII, and two for the others."""
    short = {each.primary for text, elements in table.items() if text.isascii() for each in elements}
    found, first, second = {0: b""}, 0, 255
    for weight in sorted({each.primary for elements in table.values() for each in elements} - {0}):
        if weight < 0:
            found[weight] = implicit_weight(-weight)
        elif weight in short:
            first, second = first + 1, 255
            found[weight] = bytes([first])
        else:
            first, second = (first, second + 1) if second < 255 else (first + 1, 1)
            found[weight] = bytes([first, second])
    assert first < implicit_weight(0x4E00)[0]
    return found


def ranks(weights: set[int]) -> dict[int, bytes]:
    """Number the weights of a lower level from 1. The last few take two bytes."""
    numbered = enumerate(sorted(weights - {0}), 1)
    return {0: b""} | {weight: bytes([rank] if rank < 255 else [255, rank - 254]) for rank, weight in numbered}


def lines(folder: Path) -> Iterator[str]:
    """Yield the lines of the table."""
    table = {text: list(without_ideographs(elements)) for text, elements in read_elements(folder / "allkeys.txt")}
    del table["\ufffd"]  # it sorts after the ideographs, as a character without weights does
    ages = properties(folder / "DerivedAge.txt")
    old = {chr(point) for points, age in ages if float(age) <= GLIBC_VERSION for point in points}
    everything = [each for elements in table.values() for each in elements]
    codes = primary_bytes(table), *(ranks({each[level] for each in everything}) for level in (2, 3))
    for text, elements in sorted(table.items()):
        levels = (b"".join(code[each[level]] for each in elements).hex() for level, code in enumerate(codes, 1))
        is_ignored = all(each.variable or not (each.primary or each.secondary) for each in elements[:1])
        kind = "?" if not old.issuperset(text) else "*" if is_ignored else "."
        yield f"{'+'.join(f'{ord(each):x}' for each in text)} {kind},{','.join(levels)}\n"


if __name__ == "__main__":
    TARGET.write_text("".join(lines(Path(sys.argv[1]))))
