"""Write the frozen Unicode tables of the package: ``python -m tests.support.generate_unicode /usr/share/unicode``.

The argument is a folder with the Unicode Character Database 15.0, such as Debian's package unicode-data. The classes
are those of the GNU C library's locale C.UTF-8, on which PostgreSQL relies. Released tables must never change.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Iterable, Iterator
from itertools import pairwise
from pathlib import Path

TARGET = Path(__file__).parents[2] / "django_raftsqlite/backend/functions/data/unicode.json"
VERSION = 14.0
"""The Unicode version of glibc 2.35 and 2.36. Later characters count as unassigned."""
ALPHABETIC_SINCE_15 = {0x0C04, 0x0F82, 0x0F83, 0x11080, 0x11081}
LOWERCASE_SINCE_15 = {0x10FC, 0xA7F2, 0xA7F3, 0xA7F4, 0xAB69}
SPACING_MARKS = {0x0F3E, 0x0F3F, 0x1B44, 0x1BAA, 0xA953}


def properties(path: Path) -> Iterator[tuple[range, str]]:
    """Yield the code points and the value of each line of a property file."""
    for line in path.read_text(encoding="utf-8").splitlines():
        if content := line.partition("#")[0].strip():
            points, value = (part.strip() for part in content.split(";")[:2])
            first, _, last = points.partition("..")
            yield range(int(first, 16), int(last or first, 16) + 1), value


def characters(folder: Path) -> dict[int, list[str]]:
    """Return the fields of UnicodeData.txt for each code point of ``VERSION``."""
    known = {
        each for points, age in properties(folder / "DerivedAge.txt") if float(age) <= VERSION for each in points
    }
    found, previous = {}, 0
    for line in (folder / "UnicodeData.txt").read_text(encoding="utf-8").splitlines():
        fields = line.split(";")
        point = int(fields[0], 16)
        first = previous if fields[1].endswith("Last>") else point
        found.update({each: fields for each in range(first, point + 1) if each in known and fields[2] != "Cs"})
        previous = point
    return found


def as_ranges(points: Iterable[int]) -> list[list[int]]:
    """Return the first and last code point of each run."""
    runs: list[list[int]] = []
    for point in sorted(points):
        if runs and runs[-1][1] == point - 1:
            runs[-1][1] = point
        else:
            runs.append([point, point])
    return runs


def marks(data: dict[int, list[str]]) -> set[int]:
    """Return what continues a word in a search: marks without width, and the unassigned gaps between them."""
    found = set(SPACING_MARKS)
    for point, following in pairwise(sorted(data)):
        if data[point][2] in {"Mn", "Me"}:
            found.update(range(point, following if data[following][2] in {"Mn", "Me"} else point + 1))
    return found


def tables(folder: Path) -> dict[str, list[list[int]]]:
    """Return the case mappings as pairs, and the classes as ranges."""
    data = characters(folder)
    derived: dict[str, set[int]] = {}
    for points, name in properties(folder / "DerivedCoreProperties.txt"):
        derived.setdefault(name, set()).update(data.keys() & points)

    def category(*names: str) -> set[int]:
        return {point for point, fields in data.items() if fields[2] in names}

    to_upper = {point: int(fields[12], 16) for point, fields in data.items() if fields[12]}
    to_lower = {point: int(fields[13], 16) for point, fields in data.items() if fields[13]}
    digit = set(range(0x30, 0x3A))
    alpha = ((derived["Alphabetic"] - ALPHABETIC_SINCE_15) | category("Nd")) - digit
    space = {*range(9, 14), *(point for point in category("Zs", "Zl", "Zp") if "<noBreak>" not in data[point][5])}
    classes = {
        "alpha": alpha,
        "digit": digit,
        "alnum": alpha | digit,
        "upper": derived["Uppercase"] | to_lower.keys(),
        "lower": (derived["Lowercase"] - LOWERCASE_SINCE_15) | to_upper.keys(),
        "space": space,
        "punct": data.keys() - category("Cc") - space - alpha - digit,
        "mark": marks(data),
    }
    return {
        "to_lower": [list(pair) for pair in to_lower.items()],
        "to_upper": [list(pair) for pair in to_upper.items()],
        **{name: as_ranges(points) for name, points in classes.items()},
    }


if __name__ == "__main__":
    lines = [
        f'"{name}":{json.dumps(table, separators=(",", ":"))}' for name, table in tables(Path(sys.argv[1])).items()
    ]
    TARGET.write_text("{\n" + ",\n".join(lines) + "\n}\n")
