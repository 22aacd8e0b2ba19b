"""Checks the statements of a request that writes, and runs them once in a worker, where they change nothing.

A write runs on every node, where no limit can stop it. So it is only sent if this rehearsal has shown that it stays
within the limits. Other errors are left to the real run, which sees the newest data.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing
from typing import Any, NamedTuple

import apsw

from ..backend.gateway import DatabaseFile, Gateway, SQLiteConnection
from ..backend.web.http_tables import AllowedTables
from .answers import encode_rows
from .limits import MOST_ANSWER, OverLimit, Room, over_limit, time_limit
from .parsing import Options
from .statements import Checked, Guard, Rules, cursor_under
from .workers import Allowed, in_worker


class Planned(NamedTuple):
    """A statement, its values, and the seconds that it may take. Unless ``rehearsed``, it is checked but not run."""

    sql: str
    values: Any
    seconds: float
    rehearsed: bool


def rehearse(
    node: Gateway, planned: Sequence[Planned], options: Options, allowed: AllowedTables, *, foreign_keys: bool
) -> list[Checked]:
    """Return one answer for each statement. Raises Unavailable."""
    fatal: dict[int, OverLimit] = {}
    room = Room(of_writes=True)  # each attempt gets a copy
    while True:
        found: list[Checked] = []
        answers = in_worker(
            node, _rehearse, planned, fatal, options, allowed=allowed, room=room, foreign_keys=foreign_keys
        )
        try:
            for checked in answers:
                found.append(checked)
            return found
        except OverLimit as error:
            if len(found) in fatal:
                raise
            fatal[len(found)] = error  # this statement has ended the worker's task, so the next attempt skips it


def _rehearse(
    file: DatabaseFile,
    planned: Sequence[Planned],
    fatal: Mapping[int, OverLimit],
    options: Options,
    *,
    allowed: AllowedTables,
    room: Room,
    foreign_keys: bool,
) -> Iterator[Checked | Allowed]:
    """Yield an answer for each statement. ``fatal`` has, by position, those that ended an earlier attempt.

    Such a statement does not run again, and its answer is its error.
    """
    with ExitStack() as stack:
        guard = stack.enter_context(closing(Guard(file, allowed)))
        overlay = None
        if any(each.rehearsed for each in planned):
            overlay = stack.enter_context(file.overlay())
            overlay.limit(apsw.SQLITE_LIMIT_ATTACHED, 0)
            overlay.limit(apsw.SQLITE_LIMIT_LENGTH, MOST_ANSWER)
            overlay.pragma("foreign_keys", foreign_keys)
        for number, each in enumerate(planned):
            if number in fatal:
                yield Checked(fatal[number])
                continue
            yield Allowed(each.seconds)
            checked = guard.check(each.sql)
            if overlay is not None and each.rehearsed and checked.refusal is None:
                checked = checked._replace(refusal=_run(overlay, each, options, room))
            yield checked
        yield Allowed(time_limit(None))  # the time for undoing the statements


def _run(overlay: SQLiteConnection, planned: Planned, options: Options, room: Room) -> OverLimit | None:
    """Run a statement, and return the limit that it exceeded, if any."""
    if not overlay.in_transaction:
        overlay.execute("BEGIN")
        overlay.pragma("defer_foreign_keys", True)
    try:
        with cursor_under(Rules(write=planned.sql), overlay) as (cursor, columns):
            rows = cursor.execute(planned.sql, planned.values or None)
            names = [each[0] for each in columns]
            declared = [(each[1] or "").lower() for each in columns]
            for _ in encode_rows(names, declared, rows, options, room):
                pass
    except Exception as error:
        return over_limit(error)
    return None
