"""What people are told of an entry about which they are to decide."""

from __future__ import annotations

from django_raftsqlite.core.sqlite.entry import (
    ChangeFormat,
    Entry,
    Item,
    ItemKind,
    RequestId,
    SeenChanges,
    encode_entry,
    with_seen,
)
from django_raftsqlite.core.sqlite.replay.aborts import RequestSummary, requests_in
from django_raftsqlite.core.sqlite.replay.parts import Parted, encode_part
from django_raftsqlite.core.sqlite.replay.restoring import Restore, encode_restore

from .replay import ORIGIN, open_origin, transaction

PARTED = Parted(RequestId(ORIGIN, 3), 1, 5 * 2**20, 10, bytes(32))


def test_each_request_is_told_with_its_place_and_its_first_statement() -> None:
    items = (
        open_origin(),
        transaction(1, "UPDATE t\n   SET a = 1", "DELETE FROM t"),
        with_seen(Item(ItemKind.PARTED_TRANSACTION, encode_part(PARTED)), SeenChanges(ChangeFormat.COUNTED, b"")),
        transaction(2, "SELECT " + "1" * 1000),
    )
    first, second, third = requests_in(encode_entry(Entry(0, items)))
    assert first == RequestSummary(1, "UPDATE t SET a = 1 (and 1 more)")
    assert second == RequestSummary(2, "a large transaction of 5 MiB")
    assert third.position == 3 and 200 < len(third.text) < 400


def test_a_restore_is_told_as_such() -> None:
    restore = Item(ItemKind.RESTORE, encode_restore(Restore(PARTED, bytes(16))))
    assert requests_in(encode_entry(Entry(0, (restore,), solo=True))) == [RequestSummary(0, "a restore")]
