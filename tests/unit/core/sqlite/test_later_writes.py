"""What an operator is told about the writes behind a request, before that request is failed."""

from __future__ import annotations

import pytest

from django_raftsqlite.core.sqlite.entry import (
    Base,
    Entry,
    Item,
    ItemKind,
    RequestId,
    decode_transaction,
    encode_entry,
)
from django_raftsqlite.core.sqlite.later_writes import LaterWrites
from django_raftsqlite.core.sqlite.replay.parts import Part, encode_part, encode_pieces
from django_raftsqlite.core.sqlite.tables import State

from .replay import CLOCK, ORIGIN, open_origin, transaction

STATE = State(version=5, definitions=2)
HOUR = 3_600_000
UPDATE = "UPDATE page SET body = ''"
INSERT = 'INSERT INTO "orders" (note) VALUES (1) RETURNING id'


def after(sequence, version):
    """Return the base that the request with this sequence number leaves."""
    return Base(STATE.lineage, version, RequestId(ORIGIN, sequence).to_bytes())


def counted(*entries, position=0):
    """Count the writes behind a request of the first entry. The entries are an hour apart."""
    later = LaterWrites(10, position, STATE)
    for number, items in enumerate(entries):
        later.add(10 + number, 1, encode_entry(Entry(0, tuple(items), clock=CLOCK + number * HOUR)))
    return later


def numbers(later):
    return later.lost.count, later.renumbered.count, later.rerun.count


def in_parts(item):
    whole = decode_transaction(item.payload)
    encoded = encode_pieces(whole, limit=10**6, part_bytes=200)
    parts = [
        Item(
            ItemKind.PART, encode_part(Part(RequestId(ORIGIN, 100 + number), 1, whole.request.sequence, number, data))
        )
        for number, data in enumerate(encoded.pieces)
    ]
    return [*parts, Item(*encoded.named(whole.request, 1))]


def test_transactions_that_descend_from_the_request_are_counted_with_their_hours():
    later = counted(
        [transaction(1, UPDATE)],
        [transaction(2, INSERT, base=after(1, 6))],
        [open_origin()],
        [transaction(3, INSERT, base=after(2, 7))],
    )
    assert later.dependent == 2
    assert "2 later transactions, from 2023-11-14 23:13 to 2023-11-15 01:13 UTC, would be LOST" in str(later)


def test_a_transaction_that_is_based_on_the_state_before_the_request_is_not_lost():
    entry = [transaction(1, INSERT), transaction(2, UPDATE), transaction(3, INSERT, base=after(1, 6))]
    assert numbers(counted(entry, position=1)) == (0, 0, 1)
    assert numbers(counted(entry, position=0)) == (1, 0, 1)
    assert counted([transaction(1, UPDATE)], [transaction(2, INSERT, base=STATE.base)]).dependent == 0


def test_resent_requests_count_once_and_the_request_itself_never():
    request, behind = transaction(1, UPDATE), transaction(2, INSERT, base=after(1, 6))
    assert str(counted([request], [request])) == ""
    assert numbers(counted([request], [behind], [request, behind])) == (1, 0, 0)


def test_an_autocommit_write_for_a_schema_that_the_request_makes_is_lost():
    request = transaction(1, "CREATE INDEX i ON page (body)", base=STATE.base)
    behind = [transaction(2, UPDATE, definitions=2), transaction(3, UPDATE, definitions=3)]
    assert numbers(counted([request], behind)) == (1, 0, 1)


@pytest.mark.parametrize(
    ("request_sql", "later_sql", "renumbered"),
    [
        ("INSERT OR IGNORE INTO main.Orders SELECT * FROM page", INSERT, True),
        ("WITH old AS (SELECT id FROM page) DELETE FROM orders WHERE id IN old", INSERT, True),
        ("INSERT INTO page SELECT * FROM orders", INSERT, False),
        ("UPDATE orders SET note = 2", INSERT, False),
        ("INSERT INTO orders SELECT * FROM page", "UPDATE orders SET note = 2", False),
    ],
)
def test_an_insert_depends_on_a_request_that_changes_the_ids_of_its_table(request_sql, later_sql, renumbered):
    later = counted([transaction(1, request_sql)], [transaction(2, later_sql)])
    assert later.dependent == renumbered
    assert "other ids" in str(later)


def test_a_large_transaction_counts_once_whatever_the_number_of_its_parts():
    large = in_parts(transaction(2, *[INSERT] * 20, base=after(1, 6)))
    assert numbers(counted([transaction(1, UPDATE)], *([item] for item in large))) == (1, 0, 0)
    assert numbers(counted(*([item] for item in large))) == (0, 0, 0)


def test_a_large_request_may_change_the_ids_of_any_table():
    request = in_parts(transaction(1, *[UPDATE] * 20))[-1]
    assert numbers(counted([request], [transaction(2, INSERT)])) == (0, 1, 0)


def test_an_entry_that_cannot_be_read_counts_as_lost():
    later = counted([transaction(1, UPDATE)])
    later.add(11, 1, b"\x01")
    assert later.dependent == 1
