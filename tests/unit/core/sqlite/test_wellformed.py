"""What no node could decode does not get into the log; what a driver makes does."""

from __future__ import annotations

import random
from dataclasses import replace
from typing import Any

import msgpack
import pytest

from django_raftsqlite.core.sqlite.entry import (
    Base,
    ChangeFormat,
    Counts,
    Fence,
    Item,
    ItemKind,
    LoggedTransaction,
    RequestId,
    RowClaimChange,
    SeenChanges,
    Statement,
    with_seen,
)
from django_raftsqlite.core.sqlite.replay.parts import Part, Parted, encode_part
from django_raftsqlite.core.sqlite.replay.restoring import Restore, encode_restore
from django_raftsqlite.core.sqlite.replay.wellformed import check_item
from tests.fuzz.fuzzing import damaged
from tests.support.entries import encode_transaction
from tests.support.seeds import choose_seed

REQUEST = RequestId(b"o" * 16, 7)
NAME = REQUEST.to_bytes()
TRANSACTION = LoggedTransaction(
    REQUEST,
    3,
    (
        Statement("INSERT INTO t VALUES (?, ?, ?, ?, ?)", (1, "a\ud800", b"b", None, 1.5), 1, 2, b"12345678"),
        Statement("DELETE FROM t WHERE x = :x", {"x": -(2**63)}, 3, 2**63 - 1),
        Statement("DELETE FROM t", None, 3, 4, counts=Counts(-(2**63), 2, 3)),
    ),
    Base(b"l" * 16, 6, b"r" * 24),
    {"foreign_keys": 0},
    solo=True,
    fences=(Fence("prices", 17),),
)
PARTED = Parted(REQUEST, 1, 700_000, 2, b"h" * 32)


@pytest.mark.parametrize(
    ("kind", "payload"),
    [
        (ItemKind.TRANSACTION, encode_transaction(TRANSACTION)),
        (ItemKind.PART, encode_part(Part(REQUEST, 1, 8, 0, b"data"))),
        (ItemKind.PARTED_TRANSACTION, encode_part(PARTED)),
        with_seen(
            Item(ItemKind.TRANSACTION, encode_transaction(TRANSACTION)), SeenChanges(ChangeFormat.RECORDED, b"d" * 16)
        ),
        with_seen(Item(ItemKind.PARTED_TRANSACTION, encode_part(PARTED)), SeenChanges(ChangeFormat.COUNTED, b"")),
    ],
)
def test_what_is_sent_is_well_formed_and_nothing_like_it_is(kind: ItemKind, payload: bytes) -> None:
    check_item(kind, payload, NAME, True)
    for name in (NAME[:-1], b"", NAME[:-1] + b"\0", None, NAME.decode("latin-1")):
        with pytest.raises(ValueError, match=r"\w"):
            check_item(kind, payload, name, True)
    for wrong in (payload[:-1], payload + b"\0", b"", b"\xc1", payload.decode("latin-1"), None):
        with pytest.raises(ValueError, match=r"\w"):
            check_item(kind, wrong, NAME, True)
    with pytest.raises(ValueError, match="solo"):
        check_item(kind, payload, NAME, None)


def test_only_a_leader_proposes_what_is_for_leaders() -> None:
    for kind in (
        ItemKind.EXPIRE_ORIGINS,
        ItemKind.EXPIRE_PARTS,
        ItemKind.PROTOCOL,
        ItemKind.LINEAGE,
        ItemKind.BEGIN_ARCHIVE,
    ):
        with pytest.raises(ValueError, match="only the leader may propose"):
            check_item(kind, msgpack.packb([1]), NAME, False)
    for kind in (ItemKind.OPEN_ORIGIN, ItemKind.CLOSE_ORIGIN, ItemKind.VERIFY, ItemKind.CLAIM_BACKUP):
        check_item(kind, b"o" * 16, b"", None)
        with pytest.raises(ValueError, match="16 bytes"):
            check_item(kind, b"o" * 15, b"", None)


@pytest.mark.parametrize("start", [b"", b"\1", b"\1\7", b"\1\1short", b"\5\0", b"\x63\0"])
def test_what_a_transaction_changed_is_told_of_transactions_alone(start: bytes) -> None:
    payload = start + encode_part(Part(REQUEST, 1, 8, 0, b"data"))
    with pytest.raises(ValueError, match=r"\w"):
        check_item(ItemKind.SEEN, start if len(start) < 3 else payload, NAME, False)


@pytest.mark.parametrize(
    "statement",
    [
        (7, None, 1, 2, None),
        ("x", 7, 1, 2, None),
        ("x", [[]], 1, 2, None),
        ("x", [2**63], 1, 2, None),
        ("x", {1: 2}, 1, 2, None),
        ("x", "text", 1, 2, None),
        ("x", None, "1", 2, None),
        ("x", None, 1, -1, None),
        ("x", None, 1, 2**63, None),
        ("x", None, 1, 2, "12345678"),
        ("x", None, 1, 2, None, (1, 2)),
        ("x", None, 1, 2, None, (1, 2, "3")),
    ],
)
def test_a_statement_has_sql_and_values(statement: Any) -> None:
    payload = msgpack.packb((REQUEST.origin, 7, 3, None, {}, False, [statement]))
    with pytest.raises(ValueError, match=r"\w"):
        check_item(ItemKind.TRANSACTION, payload, NAME, False)


def test_whatever_is_damaged_is_refused_by_a_value_error_or_is_still_sound() -> None:
    chance = random.Random(choose_seed())
    options = {"unicode_errors": "surrogatepass"}
    whole = msgpack.unpackb(encode_transaction(TRANSACTION), **options)
    refused = 0
    for _ in range(2000):
        payload = msgpack.packb(damaged(chance, whole), **options)
        try:
            check_item(ItemKind.TRANSACTION, payload, NAME, True)
        except ValueError:
            refused += 1
    assert refused > 1000


@pytest.mark.parametrize(
    ("kind", "payload", "solo", "reason"),
    [
        (ItemKind.PART, encode_part(Part(REQUEST, 1, 8, 0, "text")), False, "must be bytes"),
        (ItemKind.PARTED_TRANSACTION, encode_part(PARTED._replace(sha256="text")), False, "must be bytes"),
        (ItemKind.RESTORE, encode_restore(Restore(PARTED, b"l" * 16)), False, "must be alone"),
        (ItemKind.RESTORE, encode_restore(Restore(PARTED._replace(size=-1), b"l" * 16)), True, "out of range"),
        (ItemKind.LOCK, b"", True, "must not have the solo flag"),
        (
            ItemKind.TRANSACTION,
            encode_transaction(replace(TRANSACTION, row_claim=RowClaimChange(1, 2))),
            True,
            "claim",
        ),
    ],
    ids=["part", "hash", "shared restore", "size", "solo lock", "row claim"],
)
def test_a_request_with_one_wrong_field_is_refused(kind, payload, solo, reason):
    with pytest.raises(ValueError, match=reason):
        check_item(kind, payload, NAME, solo)
