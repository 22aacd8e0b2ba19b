"""The type tsvector, which is stored as the text that PostgreSQL prints, such as `'cat':2A,5 'fat':1`."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

from ....core.exceptions import DataError, OperationalError, ProgrammingError
from ..words import WordCache
from .configurations import MAX_LEXEME_BYTES, configuration, is_too_long

Positions = dict[int, str]
"""The weight ("A" to "D") at each position of a lexeme, in the order of the positions."""

MAX_POSITION: Final = 16383
_MAX_POSITIONS: Final = 256
_MAX_BYTES: Final = (1 << 20) - 1

QUOTED: Final = r"'(?:[^'\\]|''|\\.)+'(?!')"
"""A regular expression for a lexeme in quotes."""
_ENTRY: Final = re.compile(rf"\s*({QUOTED}|(?:[^\s'\\]|\\.)(?:[^\s:\\]|\\.)*)(?::(\S*))?", re.ASCII | re.DOTALL)
_PLAIN_ENTRY: Final = re.compile("'([^']+)':?([^ ]*)")
_ORDINARY: Final = re.compile(r"(?:'[^'\\]{1,500}':[1-9][0-9]*[ABC]?(?:,[1-9][0-9]*[ABC]?)* )+")
"""A printed vector and a space, if each lexeme is short, needs no escape and has positions."""
_POSITION: Final = re.compile(r"0*([1-9]\d*)(?:D\d*)*(?:([ABC*])\d*)?", re.ASCII | re.IGNORECASE)
_ESCAPE: Final = re.compile(r"\\(.)", re.DOTALL)
_ESCAPE_IN_QUOTES: Final = re.compile(r"[\\'](.)", re.DOTALL)


def quote(lexeme: str) -> str:
    """Return a lexeme as it is printed in a vector or a query."""
    return "'" + lexeme.replace("\\", "\\\\").replace("'", "''") + "'"


def unquote(text: str) -> str:
    """Return the lexeme that a word of a vector or a query stands for."""
    pattern, inner = (_ESCAPE_IN_QUOTES, text[1:-1]) if text[0] == "'" else (_ESCAPE, text)
    return pattern.sub(r"\1", inner) if "\\" in inner or "'" in inner else inner


def read_positions(text: str) -> Positions:
    """Read positions as they are printed, such as "2A,5"."""
    found = {}
    for each in text.split(",") if text else ():
        if each[-1] > "9":
            found[int(each[:-1])] = each[-1]
        else:
            found[int(each)] = "D"
    return found


def parse(text: str) -> dict[str, Positions]:
    """Read a vector in any form that PostgreSQL accepts. Raises ProgrammingError."""
    vector: dict[str, Positions] = {}
    end = 0
    while entry := _ENTRY.match(text, end):
        end = entry.end()
        lexeme = unquote(entry[1])
        if is_too_long(lexeme):
            raise OperationalError(f"a word of a tsvector is longer than {MAX_LEXEME_BYTES} bytes")
        positions = vector.setdefault(lexeme, {})
        for each in () if entry[2] is None else entry[2].split(","):
            if not (match := _POSITION.fullmatch(each)):
                raise ProgrammingError(f'wrong position info in tsvector: "{text:.80}"')
            position = min(int(match[1][:6]), MAX_POSITION)
            weight = (match[2] or "D").upper().replace("*", "A")
            positions[position] = min(weight, positions.get(position, "D"))
    if text[end:].strip(" \t\n\r\f\v"):
        raise ProgrammingError(f'syntax error in tsvector: "{text:.80}"')
    return {
        lexeme: dict(sorted(positions.items())[:_MAX_POSITIONS]) if len(positions) > 1 else positions
        for lexeme, positions in sorted(vector.items())
    }


def _print(entries: dict[str, str]) -> str:
    """Print a vector, given the text of each lexeme's positions. Raises OperationalError if it is too large."""
    text = " ".join([f"'{lexeme}':{entries[lexeme]}" for lexeme in sorted(entries)])
    if "\\" in text or text.count("'") != 2 * len(entries) or not all(entries.values()):
        text = " ".join(quote(lexeme) + (places and f":{places}") for lexeme, places in sorted(entries.items()))
    if len(text) > _MAX_BYTES // 4:
        size = 0
        for lexeme, places in sorted(entries.items()):
            size += len(lexeme.encode())
            size += (size % 2 + 4 + 2 * places.count(",")) if places else 0
        if size > _MAX_BYTES:
            raise OperationalError(f"string is too long for tsvector ({size} bytes, max {_MAX_BYTES} bytes)")
    return text


def _entries(text: str) -> dict[str, str]:
    """Return the text of each lexeme's positions in a printed vector."""
    if not text.startswith("'"):
        text = normalize(text)
    if "''" in text or "\\" in text:
        return {unquote(lexeme): places for lexeme, places in _ENTRY.findall(text)}
    return dict(_PLAIN_ENTRY.findall(text))


def _places(positions: Positions) -> str:
    return ",".join([f"{position}{weight}" for position, weight in positions.items()]).replace("D", "")


def normalize(text: str) -> str:
    """Implement the cast of text to tsvector."""
    return _print({lexeme: _places(positions) for lexeme, positions in parse(text).items()})


def to_tsvector(config: str, text: str) -> str:
    lexemes = configuration(config).lexemes(text)
    entries: dict[str, str] = {}
    for position, lexeme in enumerate(lexemes[: MAX_POSITION - 1], 1):
        if lexeme not in entries:
            entries[lexeme] = str(position)
        elif lexeme and entries[lexeme].count(",") < _MAX_POSITIONS - 2:
            entries[lexeme] += f",{position}"
    for lexeme in set(lexemes[MAX_POSITION - 1 :]):
        if lexeme not in entries:
            entries[lexeme] = str(MAX_POSITION)
        elif entries[lexeme].count(",") < _MAX_POSITIONS - 2:
            entries[lexeme] += f",{MAX_POSITION}"
    entries.pop("", None)
    return _print(entries)


def setweight(text: str, weight: str) -> str:
    """Give all positions of a vector one weight."""
    if not weight or weight[0] not in "ABCDabcd":
        raise DataError(f'unrecognized weight: "{weight:.80}". Use "A", "B", "C" or "D"')
    letter = weight[0].upper().replace("D", "")
    weighted = str.maketrans({"A": "", "B": "", "C": "", ",": f"{letter},"})
    return _print(
        {lexeme: places and places.translate(weighted) + letter for lexeme, places in _entries(text).items()}
    )


def concatenate(left: str, right: str) -> str:
    """Return the vector of two documents, in which the second continues after the last lexeme of the first."""
    entries = _entries(left)
    offset = max((int(places.rpartition(",")[2].rstrip("ABC")) for places in entries.values() if places), default=0)
    for lexeme, added in _entries(right).items():
        entries[lexeme] = _appended(entries.get(lexeme, ""), added, offset)
    return _print(entries)


@lru_cache(maxsize=4096)
def _appended(places: str, added: str, offset: int) -> str:
    positions = read_positions(places)
    for position, weight in read_positions(added).items():
        if len(positions) < _MAX_POSITIONS:
            positions.setdefault(min(position + offset, MAX_POSITION), weight)
    return _places(positions)


_parse_once = lru_cache(maxsize=2)(parse)
"""The same for callers that change nothing, and ask for each term of a query."""
_position_counts = WordCache(lambda places: len(parse(f"a{places}")["a"]))


def counts(text: str) -> tuple[int, int]:
    """Return a vector's number of words and of distinct lexemes. A lexeme without positions is one word."""
    if _ORDINARY.fullmatch(f"{text} "):
        parts = text.split("'")
        lexemes = parts[1::2]
        places = parts[2::2]
        if len(set(lexemes)) == len(lexemes):
            return sum(map(_position_counts.__getitem__, places)), len(lexemes)
    vector = _parse_once(text)
    return sum(len(positions) or 1 for positions in vector.values()), len(vector)


def find(text: str, lexeme: str, prefix: bool) -> list[tuple[str, str]]:
    """Return the lexemes of a printed vector that are this one or begin with it, each with its printed positions."""
    if "''" in text or "\\" in text or lexeme[0] in " :" or "'" in lexeme:
        return [
            (each, _places(positions))
            for each, positions in _parse_once(text).items()
            if (each.startswith(lexeme) if prefix else each == lexeme)
        ]
    found = []
    text = f" {text} "
    wanted = f" '{lexeme}" if prefix else f" '{lexeme}'"
    end = 0
    while (start := text.find(wanted, end)) >= 0 and (close := text.find("'", start + 2)) >= 0:
        end = text.index(" ", close)
        found.append((text[start + 2 : close], text[close + 2 : end]))
    return found
