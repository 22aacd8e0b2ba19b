"""Locks as apply sees them: order of arrival, the time of the log, tokens that only grow, and fences."""

from __future__ import annotations

import random
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from django_raftsqlite.core.sqlite.entry import (
    Entry,
    Fence,
    Item,
    ItemKind,
    LoggedTransaction,
    Outcome,
    RequestId,
    Status,
    encode_entry,
)
from django_raftsqlite.core.sqlite.file.copying import Layout
from django_raftsqlite.core.sqlite.replay import locks
from django_raftsqlite.core.sqlite.replay.locks import (
    MAX_STEP_MS,
    NEW_LINEAGE,
    LockAction,
    LockRequest,
    SentLockRequest,
)
from django_raftsqlite.core.sqlite.replay.parts import Part, encode_part, encode_pieces
from django_raftsqlite.core.sqlite.replay.restoring import prepare, send_file
from django_raftsqlite.core.sqlite.replay.wellformed import check_item
from tests.support.entries import encode_transaction
from tests.support.seeds import choose_seed

from .replay import CLOCK, ORIGIN, REGISTRARS, Replica, item, parts, statement, use_protocol

Make = Callable[..., Replica]
LEASE = 3000


class LockedReplica:
    """A replica, and processes that ask it for locks. ``time`` is that of the next entry."""

    def __init__(self, replica: Replica) -> None:
        self.replica = replica
        self.time = CLOCK
        replica.apply(use_protocol(3), time=self.time)

    def lock_request(self, act: LockAction, owner: str, name: str = "a", lease: int = LEASE) -> Item:
        self.replica.sequence += 1
        wish = LockRequest(act, name, owner.encode().ljust(16), lease, owner)
        return Item(*SentLockRequest(wish).named(RequestId(ORIGIN, self.replica.sequence), self.replica.sequence))

    def ask(self, act: LockAction, owner: str, name: str = "a", lease: int = LEASE) -> int:
        """The token that a process has after it has asked; 0 for none."""
        (outcome,) = self.replica.apply(self.lock_request(act, owner, name, lease), time=self.time)
        assert outcome.result is not None, outcome
        return int(outcome.result.rows[0][0])  # type: ignore[arg-type]

    def record(self, milliseconds: int, *, each: int = 100) -> None:
        """The log lives on, with an entry every ``each`` ms."""
        for _ in range(0, milliseconds, each):
            self.time += each
            self.replica.apply(time=self.time)

    def write(self, sql: str, *fences: Fence) -> Outcome:
        self.replica.sequence += 1
        request = RequestId(ORIGIN, self.replica.sequence)
        transaction = LoggedTransaction(request, request.sequence, (statement(sql),), fences=fences)
        (outcome,) = self.replica.apply(Item(ItemKind.TRANSACTION, encode_transaction(transaction)), time=self.time)
        return outcome


@pytest.fixture
def cluster(make_replica: Make) -> LockedReplica:
    return LockedReplica(make_replica("CREATE TABLE t(a)"))


def test_one_has_the_lock_and_the_others_follow_in_order_of_arrival(cluster: LockedReplica) -> None:
    first = cluster.ask(LockAction.TAKE, "first")
    assert first > 0
    assert [cluster.ask(LockAction.TAKE, who) for who in ("second", "third")] == [0, 0]
    cluster.ask(LockAction.RELEASE, "first")
    assert [cluster.ask(LockAction.TAKE, "third"), cluster.ask(LockAction.TRY, "fourth")] == [0, 0], (
        "the second is to have it"
    )
    second = cluster.ask(LockAction.TAKE, "second")
    assert second > first
    cluster.ask(LockAction.RELEASE, "second")
    assert cluster.ask(LockAction.TAKE, "third") > second


def test_who_asks_again_has_the_same_lock(cluster: LockedReplica) -> None:
    """He may not know what became of his first request."""
    token = cluster.ask(LockAction.TAKE, "first")
    assert cluster.ask(LockAction.TAKE, "first") == cluster.ask(LockAction.RENEW, "first") == token


def test_who_would_not_wait_has_no_place_in_the_line(cluster: LockedReplica) -> None:
    cluster.ask(LockAction.TAKE, "first")
    assert cluster.ask(LockAction.TRY, "hasty") == 0
    cluster.ask(LockAction.RELEASE, "first")
    assert cluster.ask(LockAction.TAKE, "other") > 0


def test_a_lease_ends_and_a_renewal_does_not_bring_it_back(cluster: LockedReplica) -> None:
    token = cluster.ask(LockAction.TAKE, "first")
    cluster.record(LEASE - 100)
    assert cluster.ask(LockAction.RENEW, "first") == token
    cluster.record(LEASE - 100)
    assert cluster.ask(LockAction.TRY, "other") == 0
    cluster.record(100)
    assert cluster.ask(LockAction.RENEW, "first") == 0
    assert cluster.ask(LockAction.TRY, "other") > token


def test_a_place_in_the_line_is_a_lease_too(cluster: LockedReplica) -> None:
    """Else all would wait for one who has died while he waited."""
    cluster.ask(LockAction.TAKE, "first")
    cluster.ask(LockAction.TAKE, "dies")
    cluster.ask(LockAction.TAKE, "waits", lease=2 * LEASE)
    cluster.ask(LockAction.RELEASE, "first")
    assert cluster.ask(LockAction.TAKE, "waits", lease=2 * LEASE) == 0
    cluster.record(LEASE)
    assert cluster.ask(LockAction.TAKE, "waits") > 0


def test_a_lock_outlives_any_time_in_which_nothing_enters_the_log(cluster: LockedReplica) -> None:
    """One entry is applied for minutes, or a transaction holds the write lease: no renewal can get through."""
    token = cluster.ask(LockAction.TAKE, "first")
    cluster.time += 600_000
    assert cluster.ask(LockAction.TRY, "other") == 0
    assert cluster.ask(LockAction.RENEW, "first") == token
    cluster.time += 600_000
    cluster.record(LEASE - MAX_STEP_MS - 100)
    assert cluster.ask(LockAction.RENEW, "first") == token


def test_a_write_under_a_lock_that_was_lost_leaves_nothing(cluster: LockedReplica) -> None:
    fence = Fence("a", cluster.ask(LockAction.TAKE, "first"))
    assert cluster.write("INSERT INTO t VALUES (1)", fence).status is Status.DONE
    cluster.record(LEASE)
    over = cluster.write("INSERT INTO t VALUES (2)", fence)
    assert (over.status, "its lease is over" in over.message) == (Status.FENCED, True), "nobody else took it"
    other = Fence("a", cluster.ask(LockAction.TAKE, "other"))
    taken = cluster.write("INSERT INTO t VALUES (3)", fence)
    assert (taken.status, "other has it" in taken.message) == (Status.FENCED, True)
    assert cluster.write("INSERT INTO t VALUES (4)", other, fence).status is Status.FENCED, "each of them counts"
    assert cluster.write("INSERT INTO t VALUES (5)", other).status is Status.DONE
    assert cluster.replica.rows("SELECT a FROM t") == [(1,), (5,)]


def test_a_large_transaction_has_its_fence_in_its_parts(cluster: LockedReplica) -> None:
    token = cluster.ask(LockAction.TAKE, "first")
    replica, ended = cluster.replica, []
    for fence in (Fence("a", token), Fence("a", token + 1)):
        replica.sequence += 1
        request = RequestId(ORIGIN, replica.sequence)
        transaction = LoggedTransaction(request, 1, (statement("INSERT INTO t VALUES (1)"),), fences=(fence,))
        encoded = encode_pieces(transaction, limit=10_000, part_bytes=20)
        for number, piece in enumerate(encoded.pieces):
            replica.sequence += 1
            part = Part(RequestId(ORIGIN, replica.sequence), 1, request.sequence, number, piece)
            replica.apply(Item(ItemKind.PART, encode_part(part)), time=cluster.time)
        ended += replica.apply(Item(*encoded.named(request, 1)), time=cluster.time)
    assert [outcome.status for outcome in ended] == [Status.DONE, Status.FENCED]
    assert replica.rows("SELECT count(*) FROM t") == [(1,)]
    assert replica.machine.parted == 0


def test_a_lock_does_not_move_what_transactions_are_based_on(cluster: LockedReplica) -> None:
    base = cluster.replica.machine.base
    cluster.ask(LockAction.TAKE, "first")
    assert cluster.replica.machine.base == base


def test_tokens_grow_over_a_restore_and_a_recovery_which_free_all_locks(
    cluster: LockedReplica, make_replica: Make, tmp_path: Path
) -> None:
    """Also where a backup comes into another group, which has given lower ones."""
    for number in range(3):
        cluster.ask(LockAction.TAKE, "first", str(number))
    token = cluster.ask(LockAction.TAKE, "first")
    prepare(cluster.replica.path, tmp_path / "backup", Layout(4096, "UTF-8"), REGISTRARS)
    later = cluster.ask(LockAction.TAKE, "first", "later")
    for there in (cluster, LockedReplica(make_replica())):
        sent = send_file(tmp_path / "backup", b"l" * 16)
        (outcome,) = there.replica.apply(item(sent, parts(there.replica, sent)), solo=True, time=there.time)
        assert outcome.status is Status.DONE
        assert there.write("INSERT INTO t VALUES (1)", Fence("a", token)).status is Status.FENCED
        after = there.ask(LockAction.TRY, "other")
        assert after > max(token + NEW_LINEAGE, later if there is cluster else 0)
        there.replica.apply(Item(ItemKind.LINEAGE, b"m" * 16), time=there.time)
        assert there.ask(LockAction.TRY, "third") > after + NEW_LINEAGE
        assert there.replica.rows("SELECT name FROM sqlite_schema WHERE name = '_raftsqlite_tokens'") == []


def restored(cluster: LockedReplica, backup: Path, clock: int) -> int:
    """The first token after a restore whose entry has this wall clock."""
    sent, machine = send_file(backup, b"l" * 16), cluster.replica.machine
    entry = Entry(cluster.time, (item(sent, parts(cluster.replica, sent)),), True, clock)
    machine.apply(machine.applied_index + 1, 1, encode_entry(entry))
    return cluster.ask(LockAction.TRY, "other")


def test_tokens_grow_from_restore_to_restore_of_one_backup_in_whichever_group(
    cluster: LockedReplica, make_replica: Make, tmp_path: Path
) -> None:
    """A clock that is behind or absurd does no harm, and entries of an older protocol give what they gave."""
    backup, now, new = tmp_path / "backup", 1_800_000_000_000, LockedReplica(make_replica())
    token = cluster.ask(LockAction.TAKE, "first")
    prepare(cluster.replica.path, backup, Layout(4096, "UTF-8"), REGISTRARS)
    tokens = [restored(cluster, backup, now)]
    assert tokens == [token + NEW_LINEAGE + 2]
    for each in (cluster, new):
        each.replica.apply(use_protocol(4), time=each.time)
    for there, clock in [(cluster, now), (cluster, now + 9), (new, now + 20), (new, now - 9), (new, 5), (new, 2**62)]:
        tokens.append(restored(there, backup, clock))
    assert tokens == sorted(set(tokens))
    assert tokens[-1] < 2**53


def test_locks_survive_a_restart(cluster: LockedReplica) -> None:
    token = cluster.ask(LockAction.TAKE, "first")
    cluster.time += 600_000
    cluster.ask(LockAction.TAKE, "second")
    cluster.replica.restart()
    assert cluster.ask(LockAction.RENEW, "first") == token
    assert cluster.ask(LockAction.TAKE, "second") == 0


def test_there_is_a_limit_which_locks_that_are_over_do_not_count(
    cluster: LockedReplica, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(locks, "MAX_CLAIMS", 3)
    assert all(cluster.ask(LockAction.TAKE, "first", name) for name in "abc")
    (refused,) = cluster.replica.apply(cluster.lock_request(LockAction.TAKE, "first", "d"), time=cluster.time)
    assert (refused.status, refused.message) == (Status.ERROR, "there are 3 locks already")
    cluster.record(LEASE)
    assert cluster.ask(LockAction.TAKE, "first", "d") > 0
    assert cluster.replica.rows("SELECT name FROM _raftsqlite_lock") == [("d",)]


@pytest.mark.parametrize(
    ("place", "value"),
    [(0, b"short"), (2, -1), (3, 9), (4, ""), (4, "n" * 201), (5, b"short"), (6, 86_400_001), (7, 1)],
)
def test_what_no_node_could_decode_does_not_get_into_the_log(place: int, value: Any) -> None:
    fields = [ORIGIN, 7, 3, 1, "a", b"o" * 16, LEASE, "who"]
    name = RequestId(ORIGIN, 7).to_bytes()
    check_item(ItemKind.LOCK, locks.pack(fields), name, False)
    fields[place] = value
    with pytest.raises(ValueError, match=r"\w"):
        check_item(ItemKind.LOCK, locks.pack(fields), name, False)


def test_nodes_agree_however_the_entries_were_batched(make_replica: Make) -> None:
    """And no two have a lock, nor has a token been given twice."""
    chance = random.Random(choose_seed())
    one, other = LockedReplica(make_replica("CREATE TABLE t(a)")), LockedReplica(make_replica("CREATE TABLE t(a)"))
    given: dict[int, tuple[str, str]] = {}
    for _ in range(60):
        one.time += chance.choice((1, 200, 900, 5000))
        items, asked = [], []
        for _ in range(chance.randint(1, 5)):
            asked.append((chance.choice(list(LockAction)), chance.choice("xyz"), chance.choice("ab")))
            items.append(one.lock_request(*asked[-1]))
        outcomes = one.replica.apply(*items, time=one.time)
        for each, outcome, (_, owner, name) in zip(items, outcomes, asked, strict=True):
            other.replica.apply(each, time=one.time)
            token = outcome.result.rows[0][0] if outcome.result else 0
            assert not token or given.setdefault(token, (owner, name)) == (owner, name)
        if chance.random() < 0.1:
            other.replica.restart()
        assert one.replica.machine.digest == other.replica.machine.digest
        held = one.replica.rows("SELECT name, sum(held) FROM _raftsqlite_lock GROUP BY name HAVING sum(held) > 1")
        assert held == []
    table = "SELECT * FROM _raftsqlite_lock"
    assert one.replica.rows(table) == other.replica.rows(table)
