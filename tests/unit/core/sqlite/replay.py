"""Helpers that build log entries for tests and apply the entries to a state machine."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgpack
from django.db.backends.sqlite3._functions import register as django_functions

from django_raftsqlite.core.sqlite.determinism.connections import open_reader
from django_raftsqlite.core.sqlite.determinism.functions import FunctionRegistry
from django_raftsqlite.core.sqlite.entry import (
    Base,
    Entry,
    Item,
    ItemKind,
    LoggedTransaction,
    Outcome,
    RequestId,
    Result,
    Statement,
    Status,
    encode_entry,
)
from django_raftsqlite.core.sqlite.replay.machine import StateMachine
from django_raftsqlite.core.sqlite.replay.parts import Part, encode_part
from django_raftsqlite.core.sqlite.replay.restoring import SentFile
from django_raftsqlite.core.sqlite.sql.classify import classify
from django_raftsqlite.core.sqlite.sql.direct_writes import KnownSchema
from tests.support.entries import encode_transaction

ORIGIN = bytes(range(16))
CLOCK = 1_700_000_000_000  # 2023-11-14 22:13:20 UTC
REGISTRARS = (django_functions,)

Spoken = str | tuple[str, Any] | Statement


def statement(spoken: Spoken, *, clock: int = CLOCK, seed: int = 7) -> Statement:
    """Return a Statement for SQL text or a pair (text, parameters). Return a given Statement unchanged."""
    if isinstance(spoken, Statement):
        return spoken
    sql, parameters = (spoken, None) if isinstance(spoken, str) else spoken
    return Statement(sql, parameters, clock, seed)


def open_origin(origin: bytes = ORIGIN) -> Item:
    return Item(ItemKind.OPEN_ORIGIN, origin)


def close_origin(origin: bytes = ORIGIN) -> Item:
    return Item(ItemKind.CLOSE_ORIGIN, origin)


def expire(idle_versions: int, idle_ms: int) -> Item:
    return Item(ItemKind.EXPIRE_ORIGINS, msgpack.packb([idle_versions, idle_ms]))


def use_protocol(version: int) -> Item:
    return Item(ItemKind.PROTOCOL, msgpack.packb([version]))


def transaction(
    sequence: int,
    *spoken: Spoken,
    origin: bytes = ORIGIN,
    low_water: int = 1,
    base: Base | None = None,
    pragmas: Mapping[str, int] | None = None,
    solo: bool = False,
    definitions: int | None = None,
) -> Item:
    """Return the log item for a transaction with the given statements."""
    return Item(
        ItemKind.TRANSACTION,
        encode_transaction(
            LoggedTransaction(
                RequestId(origin, sequence),
                low_water,
                tuple(statement(one) for one in spoken),
                base,
                pragmas or {},
                solo,
                definitions,
            )
        ),
    )


def encoded(*items: Item, time: int = CLOCK, solo: bool = False) -> bytes:
    return encode_entry(Entry(time, items, solo))


class Replica:
    """A state machine on a file, without Raft. Each applied entry gets the next log index."""

    def __init__(
        self,
        path: Path,
        registrars: Sequence[Any] = REGISTRARS,
        *,
        durable: bool = False,
        speaks: int | None = None,
    ) -> None:
        self.path = path
        self.registrars = tuple(registrars)
        self.durable = durable
        self.machine = StateMachine(path, self.registrars, durable=durable, supported=speaks)
        self.sequence = 0

    def apply(self, *items: Item, time: int = CLOCK, solo: bool = False) -> list[Outcome]:
        """Apply one entry, and return the outcomes of the entry's transactions."""
        index = self.machine.applied_index + 1
        return [outcome for _, outcome in self.machine.apply(index, 1, encoded(*items, time=time, solo=solo))]

    def next(self, *spoken: Spoken, **options: Any) -> Item:
        """Return a transaction with the next sequence number of ORIGIN.

        By default, the transaction's ``low_water`` lets the state machine forget all earlier requests of the origin.
        """
        self.sequence += 1
        options.setdefault("low_water", self.sequence)
        return transaction(self.sequence, *spoken, **options)

    def run(self, *spoken: Spoken, solo: bool = False, **options: Any) -> Outcome:
        """Apply an entry with one transaction, and return the outcome."""
        (outcome,) = self.apply(self.next(*spoken, solo=solo, **options), solo=solo)
        return outcome

    def done(self, *spoken: Spoken, **options: Any) -> Result | None:
        """Apply an entry with one transaction, assert that the transaction succeeded, and return the result."""
        outcome = self.run(*spoken, **options)
        assert outcome.status is Status.DONE, outcome
        return outcome.result

    def rows(self, sql: str) -> list[tuple[Any, ...]]:
        """Run a query on the committed state of the file, and return the rows."""
        return self.machine._connection.execute(sql).fetchall()

    def restart(self) -> None:
        """Close and reopen the state machine."""
        self.machine.close()
        self.machine = StateMachine(self.path, self.registrars, durable=self.durable)

    def close(self) -> None:
        self.machine.close()


def is_plain(
    replica: Replica,
    sql: str,
    registrar: Callable[[FunctionRegistry], None] = django_functions,
    parameters: object = (),
) -> bool:
    reader = open_reader(Path(replica.machine.path), (registrar,))
    try:
        return KnownSchema().get(lambda: reader).is_direct(lambda: reader, sql, classify(reader, sql), parameters)
    finally:
        reader.close()


def parts(replica: Replica, sent: SentFile) -> int:
    """Apply the parts; the sequence of what names them."""
    sequence = replica.sequence + 1
    replica.sequence += 1 + len(sent.pieces)
    for number in range(len(sent.pieces)):
        part = Part(RequestId(ORIGIN, sequence + 1 + number), 1, sequence, number, sent.pieces[number])
        assert replica.apply(Item(ItemKind.PART, encode_part(part)))[0].status is Status.DONE
    return sequence


def item(sent: SentFile, sequence: int) -> Item:
    return Item(*sent.named(RequestId(ORIGIN, sequence), 1))
