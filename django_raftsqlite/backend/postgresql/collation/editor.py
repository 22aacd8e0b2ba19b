"""Creates and drops the companions: for both schema editors, and for ``raft compatibility``."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from itertools import count
from typing import Any, Final

from ....core.sqlite.service_tables import COMPANION
from ....core.sqlite.text import quoted
from ..inverted.catalog import LookUp
from .companions import Companion, differences

FEW_ROWS: Final = 1000
"""Any migration builds the missing companions of a table with at most this many rows."""

COLLATION_OPERATION: Final = re.compile(r'DROP COLLATION "[^"]+"|CREATE COLLATION "[^"]+" \(locale="[^()]+\)')
"""What ``CreateCollation`` and ``RemoveCollation`` execute backwards. Forwards, they execute nothing here."""


def missing_companions(editor: Any) -> list[Companion]:
    """Return the companions that the option asks for, and the database lacks."""
    return differences(editor.look_up, wanted=True)[0] if getattr(editor.connection, "collation", None) else []


def update_companions(editor: Any, missing_before: list[Companion]) -> None:
    """Create and drop companions after a schema editor's changes.

    A companion in ``missing_before`` was missing before those changes. If its table has more than FEW_ROWS rows, it
    is left for `raft compatibility` to build.
    """
    creates = bool(getattr(editor.connection, "collation", None))
    look_up = editor.look_up
    if not (creates or _names(look_up)):
        return
    missing, surplus = differences(look_up, wanted=True)
    for name in surplus:
        look_up(f"DROP INDEX IF EXISTS {quoted(name)}")
    for each in missing if creates else ():
        if each not in missing_before or not look_up(f"SELECT 1 FROM {quoted(each.table)} LIMIT 1 OFFSET {FEW_ROWS}"):
            _create(look_up, each)


def _names(look_up: LookUp) -> set[str]:
    return {name for (name,) in look_up("SELECT name FROM sqlite_schema WHERE name GLOB ?", f"{COMPANION}*")}


def _create(look_up: LookUp, companion: Companion) -> None:
    taken = _names(look_up)
    name = next(name for number in count(1) if (name := f"{COMPANION}_{companion.table}_{number}") not in taken)
    look_up(f"CREATE INDEX {quoted(name)} ON {quoted(companion.table)} {companion.definition}")


def switch_companions(connection: Any, inform: Callable[[str], None]) -> None:
    """Make the companions agree with the option. Each is one transaction, so that writers pass between them."""
    editor = connection.schema_editor()
    missing, surplus = differences(editor.look_up, wanted=bool(connection.collation))
    for name in surplus:
        inform(f"drop the index {name}")
        editor.look_up(f"DROP INDEX IF EXISTS {quoted(name)}")
    for each in missing:
        inform(f"{each.table}: add an index on {each.definition}")
        with editor.one_transaction():
            if each in differences(editor.look_up, wanted=True)[0]:
                _create(editor.look_up, each)


def findings(connection: Any) -> Iterator[str]:
    """Yield a sentence if the companions do not agree with the option. Raises Django's errors."""
    missing, surplus = differences(connection.schema_editor().look_up, wanted=bool(connection.collation))
    alias = connection.alias
    tables = list(dict.fromkeys(each.table for each in missing))
    advice = f"Give all machines the same setting, and then run: manage.py raft compatibility --database {alias}"
    if tables:
        listed = ", ".join(tables[:5]) + f" and {len(tables) - 5} more" * (len(tables) > 5)
        yield (
            f'{alias}: lists that are sorted by text are slow, because the indexes for OPTIONS["collation"] are '
            f"missing in {listed}. {advice}"
        )
    elif surplus:
        yield f'{alias}: some indexes for OPTIONS["collation"] are not used, and slow the writes. {advice}'
