"""What a transaction can ask of a private view or the speculative connection. Only statements enter the log."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from ..entry import Statement, make_statement


class Replay(NamedTuple):
    """Run the ``encoded`` statements that repeat a write set's row-local writes, without finding access sets.

    The result's rowcount is 0 if one of them changes another number of rows than expected.
    """

    encoded: Sequence[bytes]


class RecordRows(NamedTuple):
    """Run a write, and record its rows even if they are many, if it may meet another transaction's lock.

    ``others`` has the keys of those locks, by table. The table "" stands for all tables, and so forces the recording.
    """

    statement: Statement
    others: Mapping[str, Sequence[int]]


class HashRows(NamedTuple):
    """Run a query, and return one row with the number and the hash of its first ``limit`` rows."""

    statement: Statement
    limit: int


Command = Statement | Replay | RecordRows | HashRows
_KINDS: tuple[Any, ...] = (Statement, Replay, RecordRows, HashRows)


def statement_of(command: Command) -> Statement:
    """Return a command's statement, or a description in its place."""
    if isinstance(command, Replay):
        return Statement("-- replay the write set", None, 0, 0)
    return command if isinstance(command, Statement) else command.statement


def encode_command(command: Command) -> tuple[int, Command]:
    """Return a command in a form for msgpack."""
    return _KINDS.index(type(command)), command


def decode_command(kind: int, fields: Sequence[Any]) -> Command:
    """Return the command that :func:`encode_command` has encoded. Raises TypeError and LookupError."""
    if (made := _KINDS[kind]) is Statement:
        return make_statement(fields)
    command: Command = Replay(*fields) if made is Replay else made(make_statement(fields[0]), *fields[1:])
    return command
