"""Runs SELECTs on this node's own file, in a worker process, on a connection that is closed afterwards."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Generator, Iterator, Sequence
from contextlib import closing
from functools import cache, partial
from itertools import chain, islice
from typing import Any

import apsw

from ..backend.gateway import Counts, DatabaseFile, Gateway, SQLiteConnection, from_reader
from ..backend.web.http_tables import AllowedTables
from ..core.common.clock import monotonic
from ..core.sqlite.text import quoted, renamed
from .answers import Piece, StatementOutcome, Table, encode_rows, is_of_the_statement, kept, types_of
from .limits import MOST_ANSWER, OverLimit, Refused, Room, over_limit, time_limit
from .parsing import Options, Unit
from .statements import LISTED, Rules, check, check_text, cursor_under
from .tables import OURS, Model, Schema, model_of
from .workers import Allowed, in_worker

_LISTS = re.compile("sqlite_(master|schema)", re.IGNORECASE)
_LISTED = dict.fromkeys(("sqlite_master", "sqlite_schema"), quoted(LISTED))
_OURS = re.compile("|".join(OURS), re.IGNORECASE)


def read(
    node: Gateway, units: Sequence[Unit], options: Options, allowed: AllowedTables, room: Room, *, counts: Counts
) -> tuple[list[StatementOutcome], Room]:
    """Run reads, which all see one state of the database. Return their outcomes, and the room that is left.

    Raises Unavailable.
    """
    told: list[StatementOutcome] = []
    pieces: list[Piece] = []
    items: Iterator[bytes | tuple[StatementOutcome, Room]] = in_worker(
        node, _read, units, options, allowed, room, counts=counts, seconds=time_limit(options.longest)
    )
    try:
        for item in items:
            if isinstance(item, bytes):
                pieces.append(kept(item))
                continue
            outcome, room = item
            if isinstance(outcome.found, Table):
                outcome = outcome._replace(found=outcome.found._replace(rows=pieces))
            told.append(outcome)
            pieces = []
    except OverLimit as error:
        told += [StatementOutcome(error, 0.0, reads=True)] * (len(units) - len(told))
    return told, room


def _read(
    file: DatabaseFile,
    units: Sequence[Unit],
    options: Options,
    allowed: AllowedTables,
    room: Room,
    *,
    counts: Counts,
    seconds: float,
) -> Iterator[Allowed | bytes | tuple[StatementOutcome, Room]]:
    """Yield for each unit the pieces of its rows, and then its outcome."""
    with closing(file.open_reader()) as connection:
        # SQLite needs a place for a second database to write one by VACUUM INTO.
        connection.limit(apsw.SQLITE_LIMIT_ATTACHED, 0)
        connection.limit(apsw.SQLITE_LIMIT_LENGTH, MOST_ANSWER)
        connection.counters.continue_from(counts)
        connection.execute("BEGIN")
        connection.execute("SELECT 1 FROM sqlite_schema").fetchone()
        model = cache(lambda: model_of(file, Schema.read(connection, allowed)))
        select = partial(_select, connection, model, limited=allowed.limited, options=options, room=room)
        yield Allowed(seconds)
        for unit in units:
            began = monotonic()
            found: Table | Exception
            try:
                for sql in unit.parts[:-1]:  # of several statements in one text, only the last one answers
                    for _ in select(sql, unit.values):
                        pass
                found = yield from select(unit.parts[-1], unit.values)
            except Exception as error:
                found = Refused.like(error) if is_of_the_statement(error) else RuntimeError(repr(error))
            yield StatementOutcome(found, monotonic() - began, reads=True), room


def _select(
    connection: SQLiteConnection,
    model: Callable[[], Model],
    sql: str,
    values: Any,
    *,
    limited: bool,
    options: Options,
    room: Room,
) -> Generator[bytes, None, Table]:
    """Yield the pieces of a statement's rows, and return its table without them.

    Raises Refused, PEP 249's exceptions and what binding raises.
    """
    sql = _authorized(connection, model, sql, limited=limited)
    rules = Rules(limited=limited)
    try:
        with cursor_under(rules, connection) as (cursor, columns):
            first = list(islice(cursor.execute(sql, values or None, can_cache=False), 1))
            names = [f"{each[3]}.{each[0]}" if options.qualify_columns and each[3] else each[0] for each in columns]
            declared = [(each[1] or "").lower() for each in columns]
            yield from encode_rows(names, declared, chain(first, cursor), options, room)
        return Table(names, types_of(declared, first), [])
    except Exception as error:
        if rules.refusal is not None:
            raise Refused(rules.refusal) from error
        if isinstance(error, apsw.ReadOnlyError):
            raise Refused("attempt to change database via query operation") from error
        if isinstance(error, UnicodeDecodeError):
            raise Refused("a text in the answer is not valid UTF-8: select hex(...) instead") from error
        raised = over_limit(error) or from_reader(error)
        raise raised from (None if raised is error else error)


def _authorized(connection: SQLiteConnection, model: Callable[[], Model], sql: str, *, limited: bool) -> str:
    """Return a statement with the client's own list of tables in the place of SQLite's. Raises Refused."""
    check_text(sql)
    if (limited or _OURS.search(sql)) and (refusal := check(model(), sql).refusal):
        raise refusal
    if not _LISTS.search(sql):
        return sql
    _create_list(connection, model().excluded if limited else ())
    return renamed(sql, _LISTED)


def _create_list(connection: SQLiteConnection, excluded: Collection[str]) -> None:
    """Create a list of tables without the excluded ones and ours, because many tools query all that they find."""
    conditions = [f"tbl_name NOT GLOB '{prefix}*' AND name NOT GLOB '{prefix}*'" for prefix in OURS]
    conditions.append(f"tbl_name COLLATE NOCASE NOT IN ({','.join(map(apsw.format_sql_value, excluded))})")
    select = f"SELECT * FROM main.sqlite_schema WHERE {' AND '.join(conditions)}"
    connection.execute(f"CREATE TEMP VIEW IF NOT EXISTS {quoted(LISTED)} AS {select}")
