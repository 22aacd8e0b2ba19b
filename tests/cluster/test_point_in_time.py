"""The archive of a real group, and the states of moments that it gives back."""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from io import BytesIO
from pathlib import Path
from typing import Any

import pytest

from django_raftsqlite.core.common.progress import SILENT
from django_raftsqlite.core.exceptions import WriteAborted
from django_raftsqlite.core.node.api import ArchiveConfig
from django_raftsqlite.core.node.log import archive
from django_raftsqlite.core.node.registry import close_node
from django_raftsqlite.ops.backups.catalogue import read_catalogue
from django_raftsqlite.ops.backups.drill import Drill
from django_raftsqlite.ops.backups.keeping import find_backups
from django_raftsqlite.ops.backups.manifest import SUFFIX, Manifest
from django_raftsqlite.ops.backups.ownership import Owner, owner_of
from django_raftsqlite.ops.backups.places import Folder
from django_raftsqlite.ops.backups.planner import Target, UnreachableTarget
from django_raftsqlite.ops.backups.point_in_time import Kept, Reached, replay
from django_raftsqlite.ops.backups.pruning import Pruning
from django_raftsqlite.ops.backups.restoring import RestoreFailed, fetch_backup, from_fetched
from django_raftsqlite.ops.backups.taking import take_backup
from tests.support import poison
from tests.support.backups import ArchivedLog
from tests.support.nodes import InProcessNodes, cluster, eventually, read, write
from tests.support.seeds import choose_seed
from tests.support.shortages import fails_once

MOMENTS = 20


@pytest.fixture
def place(tmp_path: Path) -> Folder:
    return Folder(tmp_path / "kept")


@pytest.fixture
def trio(tmp_path: Path, place: Folder) -> Iterator[InProcessNodes]:
    config = ArchiveConfig(lambda: place, 0.1, 10**6)
    with cluster(tmp_path, 3, durable=False, log_entries=60, archive=config) as made:
        made.leader()
        write(made.nodes[0], "CREATE TABLE t (id INTEGER PRIMARY KEY, x)")
        begun(made)
        yield made


def begun(trio: InProcessNodes) -> dict[str, Any]:
    """Wait until the log has its archive on all nodes; what the leader says of it."""

    def there() -> dict[str, Any] | None:
        told = [node.status()["archive"] for node in trio.open_nodes()]
        return told[trio.leader()] if all(one["name"] for one in told) else None

    found: dict[str, Any] = eventually(there, "the archive is begun")
    return found


def archived(trio: InProcessNodes) -> int:
    """Wait until all that is committed now is archived; its index."""
    index: int = trio.settle()["applied_index"]

    def there() -> bool:
        told = trio.nodes[trio.leader()].status()["archive"]
        return told["index"] is not None and told["index"] >= index

    eventually(there, f"the log is archived up to {index}")
    return index


def back_up(trio: InProcessNodes, number: int, place: Folder) -> Any:
    """Take a backup on a node, through the process's own share of it."""
    config = trio.configs[number]
    try:
        return take_backup("default", config, place)
    finally:
        close_node(config.name)


def kept(place: Folder) -> Kept:
    """All backups there, as those of one database."""
    return Kept(place, manifests(place), place)


def from_moment(config, source: Kept, target: Target):
    """Rebuild the state of a past moment, and check it."""
    return from_fetched(config, partial(replay, config, source, target))


def manifests(place: Folder) -> list[Manifest]:
    return [each.manifest for each in find_backups(place) if each.manifest is not None]


def state_at(trio: InProcessNodes, place: Folder, target: Target, path: Path) -> Reached:
    path.unlink(missing_ok=True)
    for left in path.parent.glob(f"{path.name}-*"):
        left.unlink()
    return replay(trio.configs[0], kept(place), target, path)


def content(path: Path) -> list[tuple[Any, ...]]:
    import apsw

    connection = apsw.Connection(str(path), flags=apsw.SQLITE_OPEN_READONLY)
    try:
        return connection.execute("SELECT id, x FROM t ORDER BY id").fetchall()
    finally:
        connection.close()


@pytest.mark.slow
def test_twenty_moments_of_a_history_under_leader_changes(
    trio: InProcessNodes, place: Folder, tmp_path: Path
) -> None:
    """By index and by time: exactly what was there then, with the digest that the cluster had.

    Ten of its deletions, each undone and done again on the running cluster: restored to the index before it, the row
    is there on all nodes, to its index it is not.
    """
    seed = choose_seed()
    rng = random.Random(seed)
    model: dict[int, Any] = {}
    history: dict[int, tuple[list[tuple[Any, ...]], str]] = {}
    deleted: dict[int, tuple[Any, ...]] = {}
    changes = 0
    take = {0, 150}
    for number in range(300):
        if number in take:
            back_up(trio, trio.leader(), place)
        if number % 60 == 59:
            leader = trio.leader()
            trio.nodes[leader].close()
            trio.leader()
            trio.restart(leader)
            trio.leader()
            changes += 1
        node, row = trio.nodes[rng.randrange(3)], None
        if model and rng.random() < 0.3:
            gone = rng.choice(list(model))
            write(node, "DELETE FROM t WHERE id = ?", gone)
            row = gone, model.pop(gone)
        else:
            value = rng.randrange(10**6)
            model[write(node, "INSERT INTO t (x) VALUES (?)", value).lastrowid or 0] = value
        status = node.status()
        history[status["applied_index"]] = (sorted(model.items()), status["digest"])
        if row is not None:
            deleted[status["applied_index"]] = row
    last = archived(trio)
    base = find_backups(place)[0].manifest
    assert base is not None
    log = ArchivedLog(place, base.archive or "")
    indexes = [index for index, _, _ in log.entries(base.index)]
    assert indexes == list(range(base.index, indexes[-1] + 1)) and indexes[-1] >= last
    known = [index for index in history if index >= base.index]
    path = tmp_path / "then.sqlite3"
    for index in rng.sample(known, MOMENTS):
        reached = state_at(trio, place, Target(index), path)
        assert (content(path), reached.digest) == history[index], (seed, index)
    for index in rng.sample(known, 3):
        # The time that the leader wrote down, and the moment before it.
        moment = datetime.fromtimestamp(
            next(clock_of(each) for at, _, each in log.entries(index) if at == index) / 1000, UTC
        )
        expected, clock = base.index, 0
        for at, _, payload in log.entries(base.index + 1):
            clock = max(clock, clock_of(payload))
            if clock > moment.timestamp() * 1000:
                break
            expected = at
        reached = state_at(trio, place, Target(time=moment), path)
        assert reached.index == expected >= index, (seed, index)
        assert reached.time == (moment if reached.index > reached.base.index else None), "that of the last entry"
    print(f"{len(indexes)} entries in {len(log.segments())} segments, {changes} changes of leader")
    # What a node had applied may have been an entry behind the deletion.
    deletions = [at for at, _, payload in log.entries(base.index + 1) if at in deleted and b"DELETE" in payload]
    for index in rng.sample(deletions, MOMENTS // 2):
        after, digest = history[index]
        for moment, rows in ((index - 1, sorted([*after, deleted[index]])), (index, after)):
            config = trio.configs[rng.randrange(3)]
            with from_moment(config, kept(place), Target(moment)) as (ready, reached):
                assert (reached.index, reached.complete) == (moment, True), seed
                assert moment != index or reached.digest == digest, seed
                lineage = ready.restore(30)
            close_node(config.name)
            assert trio.settle()["lineage"] == lineage, "all nodes have equal digests, of the restored content"
            for each in trio.nodes:
                assert read(each, "SELECT id, x FROM t ORDER BY id") == rows, (seed, moment)
    print(f"{MOMENTS} moments restored on all nodes")


def clock_of(payload: bytes) -> int:
    from django_raftsqlite.core.sqlite.entry import decode_entry

    return decode_entry(payload).clock if payload else 0


def test_a_deleted_row_is_back_on_all_nodes_with_equal_digests(trio: InProcessNodes, place: Folder) -> None:
    """Restored to the index before it was deleted it is there, to that index it is not; moments before a restore
    can be had after it, too."""
    write(trio.nodes[0], "INSERT INTO t (id, x) VALUES (1, 'known')")
    back_up(trio, trio.follower(), place)
    write(trio.nodes[1], "INSERT INTO t (id, x) VALUES (2, 'later')")
    write(trio.nodes[0], "DELETE FROM t WHERE id = 1")
    deleted = trio.nodes[0].status()["applied_index"]
    write(trio.nodes[2], "INSERT INTO t (id, x) VALUES (3, 'after')")
    after = trio.nodes[2].status()["applied_index"]
    archived(trio)
    for index, rows in (
        (deleted - 1, [(1, "known"), (2, "later")]),
        (deleted, [(2, "later")]),
        (after, [(2, "later"), (3, "after")]),
    ):
        config = trio.configs[trio.follower()]
        with from_moment(config, kept(place), Target(index)) as (ready, reached):
            assert (reached.index, reached.complete) == (index, True)
            lineage = ready.restore(30)
        close_node(config.name)
        status = trio.settle()
        assert status["lineage"] == lineage
        for node in trio.nodes:
            assert read(node, "SELECT id, x FROM t ORDER BY id") == rows
        archived(trio)
    # The log goes on through restores: from the one backup, entry by entry, to what the cluster holds now.
    last = archived(trio)
    with from_moment(trio.configs[0], kept(place), Target(last)) as (_, reached):
        assert reached.digest == trio.settle()["digest"]
    close_node(trio.configs[0].name)


def prune_archive(place: Folder, owner: Owner) -> int:
    return Pruning(place, read_catalogue(place, place), owner).remove_segments()


def test_segments_from_before_the_oldest_backup_can_go(trio: InProcessNodes, place: Folder, tmp_path: Path) -> None:
    """And nothing that a backup leads on from."""
    assert prune_archive(place, Owner("default")) == 0
    for number in range(3):
        write(trio.nodes[0], "INSERT INTO t (x) VALUES (?)", number)
        archived(trio)
    manifest = back_up(trio, 0, place)
    write(trio.nodes[0], "INSERT INTO t (x) VALUES (3)")
    index = archived(trio)
    log = ArchivedLog(place, manifest.archive)
    before = log.segments()
    owner = owner_of(trio.configs[0], "default")
    assert prune_archive(place, Owner("default")) == 0, "another's"
    assert prune_archive(place, owner) == sum(name.last < manifest.index for name in before) > 0
    assert next(log.entries(manifest.index))[0] == manifest.index
    assert state_at(trio, place, Target(index), tmp_path / "then").index == index


def test_the_end_of_the_archive_is_told(trio: InProcessNodes, place: Folder, tmp_path: Path) -> None:
    """A moment behind it cannot be complete, an index behind it cannot be had."""
    back_up(trio, 0, place)
    write(trio.nodes[0], "INSERT INTO t (x) VALUES (1)")
    index = archived(trio)
    reached = state_at(trio, place, Target(time=datetime.now(UTC)), tmp_path / "then")
    assert (reached.index >= index, reached.complete) == (True, False)
    with pytest.raises(UnreachableTarget, match="the archive ends at log index"):
        state_at(trio, place, Target(index + 1000), tmp_path / "then")


def test_what_the_archive_lacks_is_told(trio: InProcessNodes, place: Folder, tmp_path: Path) -> None:
    """A segment that is gone or damaged; a backup that is not of this log; a moment before all backups."""
    with pytest.raises(UnreachableTarget, match="no backup of this database has been taken since"):
        state_at(trio, place, Target(5), tmp_path / "then")
    manifest = back_up(trio, 0, place)
    for number in range(3):
        write(trio.nodes[0], "INSERT INTO t (x) VALUES (?)", number)
        index = archived(trio)
    with pytest.raises(UnreachableTarget, match="no backup from before log index 1:"):
        state_at(trio, place, Target(1), tmp_path / "then")
    with pytest.raises(UnreachableTarget, match="no backup from before 2000"):
        state_at(trio, place, Target(time=datetime(2000, 1, 1, tzinfo=UTC)), tmp_path / "then")
    log = ArchivedLog(place, manifest.archive)
    needed = [name for name in log.segments() if name.last > manifest.index]
    assert len(needed) >= 2
    path = tmp_path / "kept" / needed[0].path(bytes.fromhex(manifest.archive))
    data = path.read_bytes()
    path.write_bytes(data[:-1])
    with pytest.raises(UnreachableTarget, match=r"lacks the log entries .* incomplete or damaged"):
        state_at(trio, place, Target(index), tmp_path / "then")
    path.unlink()
    with pytest.raises(UnreachableTarget, match="lacks the log entries"):
        state_at(trio, place, Target(index), tmp_path / "then")
    path.write_bytes(data)
    assert state_at(trio, place, Target(index), tmp_path / "then").index == index


def test_a_backup_that_the_entries_do_not_lead_to_is_found(
    trio: InProcessNodes, place: Folder, tmp_path: Path
) -> None:
    """Either it or the archive is of another history."""
    back_up(trio, 0, place)
    write(trio.nodes[0], "INSERT INTO t (x) VALUES (1)")
    second = back_up(trio, 0, place)
    forged = replace(second, digest="00" * 32)
    (tmp_path / "kept" / f"{second.file}.json").write_bytes(forged.encode())
    write(trio.nodes[0], "INSERT INTO t (x) VALUES (2)")
    archived(trio)
    (tmp_path / "kept" / second.file).write_bytes(b"damaged")  # so that the way leads through its index
    with pytest.raises(UnreachableTarget, match=f"differs from log index {second.index} on"):
        state_at(trio, place, Target(second.index), tmp_path / "then")


def test_a_storage_that_is_down_stops_nobody_and_the_log_waits_for_it(tmp_path: Path, place: Folder) -> None:
    """What was not archived is not cut, while it is within bounds; then all of it is shipped."""
    down = [True]

    def open_() -> Folder:
        if down[0]:
            raise ConnectionError("the storage is down")
        return place

    archive = ArchiveConfig(open_, 0.1, 10**9)
    with cluster(tmp_path, 1, durable=False, log_entries=20, archive=archive) as nodes:
        node = nodes.nodes[0]
        write(node, "CREATE TABLE t (id INTEGER PRIMARY KEY, x)")
        for number in range(200):
            write(node, "INSERT INTO t (x) VALUES (?)", number)
        told = eventually(
            lambda: found if (found := node.status()["archive"])["problem"] else None, "the problem is told"
        )
        assert "the storage is down" in told["problem"]
        assert node.status()["log"]["first_index"] <= told["begun"]
        down[0] = False
        index = archived(nodes)
        log = ArchivedLog(place, node.status()["archive"]["name"])
        assert [entry[0] for entry in log.entries(told["begun"])][-1] >= index
        eventually(lambda: node.status()["log"]["first_index"] > 100, "the log is cut")
        assert node.status()["archive"]["problem"] is None


def test_a_restore_without_a_moment_fails_before_anything_changes(trio: InProcessNodes, place: Folder) -> None:
    """And says why."""
    with pytest.raises(RestoreFailed, match="no backup"), from_moment(trio.configs[0], kept(place), Target(3)):
        pass
    close_node(trio.configs[0].name)
    assert trio.settle()["lineage"] == bytes(16).hex()


def test_a_leader_that_has_just_taken_a_copy_archives_what_others_have(tmp_path: Path, place: Folder) -> None:
    """Its predecessor is gone before it could archive that: the third member still has it, and there is no gap."""
    down = [False]

    class Storage(Folder):
        def write(self, *arguments: Any) -> None:
            if down[0]:
                raise ConnectionError("the storage is down")
            super().write(*arguments)

    archive = ArchiveConfig(lambda: Storage(tmp_path / "kept"), 0.1, 10**9)
    with cluster(tmp_path, 3, durable=False, log_entries=20, archive=archive) as nodes:
        write(nodes.nodes[0], "CREATE TABLE t (id INTEGER PRIMARY KEY, x)")
        begun(nodes)
        copier, lost = nodes.follower(), nodes.leader()
        nodes.nodes[copier].close()
        away = nodes.nodes[lost].status()["applied_index"]
        for number in range(60):
            write(nodes.nodes[lost], "INSERT INTO t (x) VALUES (?)", number)
        archived(nodes)
        for node in nodes.open_nodes():
            eventually(lambda node=node: node.status()["log"]["first_index"] > away + 20, "the logs are cut")  # type: ignore[misc]
        if (leads := nodes.leader()) != lost:
            nodes.host(leads).change_members("transfer", nodes.peers[lost], learner=False, timeout=20)
        down[0] = True
        for number in range(20):
            write(nodes.nodes[lost], "INSERT INTO t (x) VALUES (?)", number)
        nodes.restart(copier)
        nodes.settle()
        before = nodes.nodes[lost].status()
        assert nodes.nodes[copier].status()["log"]["first_index"] > before["archive"]["index"] + 10
        nodes.host(lost).change_members("transfer", nodes.peers[copier], learner=False, timeout=20)
        nodes.nodes[lost].close()
        assert nodes.leader() == copier
        down[0] = False
        last = archived(nodes)
        told = nodes.nodes[copier].status()["archive"]
        assert (nodes.leader(), told["gap"]) == (copier, None)
        log = ArchivedLog(place, told["name"])
        indexes = [index for index, _, _ in log.entries(told["begun"])]
        assert indexes == list(range(told["begun"], indexes[-1] + 1)) and indexes[-1] >= last


@pytest.mark.quick
@pytest.mark.parametrize("early", [False, True], ids=["archived with its abort", "archived before its abort"])
def test_a_restore_leaves_out_an_aborted_write(trio, place, tmp_path, monkeypatch, early):
    """Also on a machine that could apply it, and where an older release has archived it too early."""
    back_up(trio, trio.leader(), place)
    write(trio.nodes[0], "INSERT INTO t VALUES (1, 'before')")
    with monkeypatch.context() as patched:
        poison.Poison(patched)
        patched.setattr(poison, "POISON", "INSERT INTO t VALUES (2, 'poison')")
        patched.setattr(archive, "SEGMENT_BYTES", 1)
        if early:
            patched.setattr(
                archive.Archiver,
                "_decided",
                lambda self, first, view: self._driver.entries(first, view.commit_index, 1),
            )
        with pytest.raises(WriteAborted):
            write(trio.nodes[0], poison.POISON)
        write(trio.nodes[0], "INSERT INTO t VALUES (3, 'after')")
        end = archived(trio)
    status, path = trio.nodes[0].status(), tmp_path / "moment"
    aborted = status["aborted"]["index"]
    log = ArchivedLog(place, status["archive"]["name"])
    (decision,) = log.aborts(0)[aborted]
    assert any(name.first <= aborted and decision <= name.last for name in log.segments()) != early
    state_at(trio, place, Target(index=aborted), path)
    assert content(path) == [(1, "before")]
    assert state_at(trio, place, Target(index=end), path).digest == status["digest"]
    assert content(path) == read(trio.nodes[0], "SELECT id, x FROM t ORDER BY id") == [(1, "before"), (3, "after")]


@pytest.mark.slow
@pytest.mark.parametrize("step", ["_tick", "_opened"], ids=["loop thread", "archive thread"])
def test_the_log_is_archived_again_after_a_lack_of_memory(trio, step):
    number = trio.leader()
    host = trio.host(number)
    trio.nodes[number]._backends.reopener._pause = 0.0
    with fails_once(host._archiver, step, MemoryError()):
        write(trio.nodes[trio.follower()], "INSERT INTO t (x) VALUES (1)")
    write(trio.nodes[trio.leader()], "INSERT INTO t (x) VALUES (2)")
    archived(trio)


@pytest.mark.slow
def test_a_drill_fails_if_the_archive_does_not_lead_to_the_next_backups_state(trio, place):
    back_up(trio, 0, place)
    write(trio.nodes[0], "INSERT INTO t (x) VALUES (1)")
    newest = back_up(trio, 0, place)
    archived(trio)
    drill = Drill(trio.configs[0], owner_of(trio.configs[0], "default"), place, place)
    assert drill.run(timedelta(days=1)).backup == newest
    for changes, reason in [
        ({"digest": newest.digest[::-1]}, "gives a state that differs"),
        ({"archive": None}, "before the current archive was started"),
        ({"file": "renamed.sqlite3"}, "belongs to renamed"),
    ]:
        place.delete(newest.file + SUFFIX)
        place.write(newest.file + SUFFIX, BytesIO(replace(newest, **changes).encode()), lambda _: None)
        with pytest.raises(RestoreFailed, match=reason):
            drill.run(timedelta(days=1))


@pytest.mark.slow
def test_a_node_without_a_quorum_takes_a_backup_that_can_be_restored(trio, place):
    index, config = archived(trio), replace(trio.configs[0], timeout=0.5)
    for node in trio.nodes[1:]:
        node.close()
    trio.configs[0] = config
    manifest = back_up(trio, 0, place)
    with from_fetched(config, partial(fetch_backup, place, manifest, SILENT)):
        assert manifest.index >= index
    close_node(config.name)
