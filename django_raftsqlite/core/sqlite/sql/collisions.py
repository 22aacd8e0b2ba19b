"""What a write's program does when a new row collides with another (https://sqlite.org/lang_conflict.html).

The program does not say whether the statement or the table's definition has asked for that, and it does not matter.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final, NamedTuple

from .compiling import Instruction

_SEARCHES: Final = frozenset({"NoConflict", "NotExists"})
_COMPARISONS: Final = frozenset({"IdxRowid", "Column", "Eq", "Ne"})
"""The opcodes by which an UPDATE tests whether the row that it has found is its own."""
_LOOPS: Final = frozenset({"Next", "Prev", "SorterNext", "VNext", "Rewind", "Goto", "Gosub"})
_OF_AN_UPDATE: Final = 0x04  # SQLite's OPFLAG_ISUPDATE
_SETS_LAST_ROWID: Final = 0x20  # OPFLAG_LASTROWID


class Collisions(NamedTuple):
    """The facts about an INSERT or UPDATE itself, without its triggers.

    - ``replaces`` means that it may delete the other row, and ``skips`` that it may leave its own out.
    - ``checks_rowid`` means that an INSERT gives its rows their rowids, which therefore can collide.
    - ``most_rows`` is the most rows that an INSERT tries to add, or None if that depends on the data.
    """

    replaces: bool = False
    skips: bool = False
    checks_rowid: bool = False
    most_rows: int | None = None


def collisions_in(code: Sequence[Instruction]) -> Collisions:
    """Read the instructions of an INSERT or UPDATE."""
    cursors = {each.first for each in code if each.opcode == "OpenWrite"}
    on_table = [(place, each) for place, each in enumerate(code) if each.first in cursors]
    new_rowids = {each.third for _, each in on_table if each.opcode == "Insert" and each.fifth & _SETS_LAST_ROWID}
    searches = [(place, each) for place, each in on_table if each.opcode in _SEARCHES]
    return Collisions(
        replaces=any(each.opcode == "Delete" and not each.second & _OF_AN_UPDATE for _, each in on_table),
        skips=any(next(_actions_after(code, place), "") == "Goto" for place, _ in searches),
        checks_rowid=any(each.opcode == "NotExists" and each.third in new_rowids for _, each in searches),
        most_rows=_most_rows(code),
    )


def _actions_after(code: Sequence[Instruction], search: int) -> Iterator[str]:
    """Yield the opcodes that run if a search has found another row."""
    return (each.opcode for each in islice(code, search + 1, None) if each.opcode not in _COMPARISONS)


def _most_rows(code: Sequence[Instruction]) -> int | None:
    """Count the rows of VALUES. Several rows, or those of a SELECT, come from a coroutine that yields each."""
    sources = [each for each in code if each.opcode == "InitCoroutine"]
    if len(sources) != 1:
        return None if sources else 1
    opcodes = [each.opcode for each in code if sources[0].address < each.address < sources[0].second]
    return opcodes.count("Yield") if _LOOPS.isdisjoint(opcodes) else None
