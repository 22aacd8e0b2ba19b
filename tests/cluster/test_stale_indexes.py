"""Indexes that another SQLite has computed are rebuilt. A function whose results change stands for that SQLite."""

import shutil
from contextlib import closing
from dataclasses import replace

import apsw
import pytest

from django_raftsqlite.core.exceptions import OperationalError
from django_raftsqlite.core.node import host
from django_raftsqlite.core.node.api import ArchiveConfig
from django_raftsqlite.core.node.apply import index_note
from django_raftsqlite.core.node.registry import close_node
from django_raftsqlite.core.sqlite.file.copying import Layout
from django_raftsqlite.core.sqlite.replay import indexes
from django_raftsqlite.core.sqlite.replay.restoring import UnfitFile, prepare
from django_raftsqlite.ops.backups.places import Folder
from django_raftsqlite.ops.backups.planner import NEWEST
from django_raftsqlite.ops.backups.point_in_time import Kept, replay
from django_raftsqlite.ops.backups.taking import BackupFailed, take_backup
from tests.support.nodes import InProcessNodes, cluster, eventually, read, write

SCHEMA = (
    "CREATE TABLE t(id INTEGER PRIMARY KEY, a, v AS (f(a)))",
    "CREATE INDEX on_expression ON t(f(a))",
    "CREATE INDEX on_virtual ON t(id, v)",
    "CREATE INDEX partial ON t(a) WHERE f(a) > 20",
    "CREATE INDEX plain ON t(a)",
    "INSERT INTO t(a) VALUES (1), (2), (3)",
)
UNIQUE = "CREATE UNIQUE INDEX one_each ON t(f(a) / 10)"
SOUND = [("ok",)]


class Sqlite:
    """A registrar of f(), which multiplies by ``factor``."""

    def __init__(self, factor):
        self.factor, self.calls = factor, 0

    def f(self, value):
        self.calls += 1
        return value * self.factor

    def register(self, registry):
        registry.create_function("f", 1, self.f, deterministic=True)


def old_file(path, *more):
    with closing(apsw.Connection(str(path))) as connection:
        connection.create_scalar_function("f", Sqlite(10).f, deterministic=True)
        for sql in (*SCHEMA, *more):
            connection.execute(sql)
    return path


def check(node):
    return read(node, "PRAGMA integrity_check")


@pytest.fixture
def sqlite():
    return Sqlite(1)


@pytest.fixture
def one(tmp_path, sqlite):
    with closing(InProcessNodes(tmp_path, 1, registrars=(sqlite.register,))) as nodes:
        yield nodes


def test_only_computed_indexes_are_rebuilt_and_none_whose_function_is_missing(tmp_path):
    path = old_file(tmp_path / "old", "CREATE TABLE u(a, v AS (a) UNIQUE, s AS (a) STORED UNIQUE)")
    with closing(apsw.Connection(str(path))) as connection:
        found = [name for _, name in indexes.computed_indexes(connection)]
        assert found == ["on_expression", "on_virtual", "partial", "sqlite_autoindex_u_1"]
        assert indexes.rebuild(connection) == ""


@pytest.mark.quick
def test_an_adopted_file_is_rebuilt_and_a_start_with_the_same_sqlite_computes_nothing(one, sqlite):
    old_file(one.configs[0].name)
    assert check(one.nodes[0]) == SOUND
    one.quiet()
    one.nodes[0].close()
    sqlite.calls = 0
    one.restart(0)
    one.quiet()
    assert sqlite.calls == 0


@pytest.mark.parametrize("change", ["another SQLite", "a replaced file", "no note"])
def test_a_start_rebuilds_after(one, sqlite, change, tmp_path, monkeypatch):
    sqlite.factor = 10
    for sql in SCHEMA:
        write(one.nodes[0], sql)
    one.quiet()
    one.nodes[0].close()
    sqlite.factor = 1
    if change == "another SQLite":
        monkeypatch.setattr(host, "sqlite_build", lambda _: "9.0 (new)")
    elif change == "a replaced file":
        shutil.copy(old_file(tmp_path / "old"), one.configs[0].name)
    else:
        (one.configs[0].folder / index_note.NAME).unlink()
    assert check(one.restart(0)) == SOUND


def test_rows_that_collide_are_refused_at_a_start_and_in_a_restore_and_nothing_changes(one, sqlite, tmp_path):
    path, message = (
        old_file(one.configs[0].name, UNIQUE),
        '"one_each" cannot be rebuilt.*same key for two rows of "t"',
    )
    with pytest.raises(UnfitFile, match=message):
        prepare(path, tmp_path / "prepared", Layout(4096, "UTF-8"), [sqlite.register])
    with pytest.raises(OperationalError, match=message):
        one.start()
    with closing(apsw.Connection(str(path))) as connection:
        connection.create_scalar_function("f", Sqlite(10).f, deterministic=True)
        assert connection.pragma("integrity_check") == "ok"
        connection.execute("DROP INDEX one_each")
    one.nodes[0].close()
    assert check(one.restart(0)) == SOUND


def test_each_member_rebuilds_a_restored_file_for_its_own_sqlite(one, tmp_path):
    prepare(old_file(tmp_path / "old"), tmp_path / "prepared", Layout(4096, "UTF-8"), [Sqlite(20).register])
    one.quiet()
    one.nodes[0].restore(tmp_path / "prepared", timeout=10)
    assert check(one.nodes[0]) == SOUND


def test_members_that_share_a_stale_index_keep_it_until_all_rebuild_at_one_entry(tmp_path, sqlite, monkeypatch):
    for module in ("protocol", "calls", "cluster.leader", "apply.sqlite_move"):  # to write a log of protocol 10
        monkeypatch.setattr(f"django_raftsqlite.core.node.{module}.OLDEST", 10)
    sqlite.factor = 10
    with cluster(tmp_path, 3, registrars=(sqlite.register,), protocols=(10, 10)) as nodes:
        for sql in SCHEMA:
            write(nodes.nodes[0], sql)
        nodes.quiet()
        sqlite.factor = 1
        for number, config in enumerate(nodes.configs):
            assert all(check(node) != SOUND for node in nodes.nodes)
            nodes.nodes[number].close()
            (config.folder / index_note.NAME).unlink()
            nodes.configs[number] = replace(config, protocols=(10, 11))
            nodes.restart(number)
            nodes.leader()
        nodes.quiet()
        assert [check(node) for node in nodes.nodes] == [SOUND] * 3


def test_a_member_rebuilds_the_copy_that_it_gets_from_a_member_with_another_sqlite(tmp_path):
    sqlites = [Sqlite(10) for _ in range(3)]
    with closing(InProcessNodes(tmp_path, 3)) as nodes:
        for number, sqlite in enumerate(sqlites):
            nodes.configs[number] = replace(nodes.configs[number], registrars=(sqlite.register,))
            nodes.restart(number)
        for sql in SCHEMA:
            write(nodes.nodes[0], sql)
        nodes.quiet()
        number = nodes.follower()
        sqlites[number].factor = 1
        applier = nodes.host(number)._applier
        nodes.host(number).distrust("it is to take a copy")
        eventually(lambda: applier.guard.resyncs and nodes.host(number).suspect is None, "it has a copy")
        assert [check(node) for node in nodes.nodes] == [SOUND] * 3


def back_up(config, place):
    try:
        return take_backup("default", config, place)
    finally:
        close_node(config.name)


def test_no_backup_is_taken_that_a_restore_would_refuse(one, sqlite, tmp_path):
    sqlite.factor = 10
    for sql in (*SCHEMA, UNIQUE):
        write(one.nodes[0], sql)
    one.quiet()
    sqlite.factor = 1
    with pytest.raises(BackupFailed, match='"one_each" cannot be rebuilt'):
        back_up(one.configs[0], Folder(tmp_path / "kept"))


def test_the_archive_is_replayed_through_sound_indexes_on_a_backup_of_another_sqlite(tmp_path, sqlite):
    sqlite.factor, place = 10, Folder(tmp_path / "kept")
    archive = ArchiveConfig(lambda: place, 0.05, 10**6)
    with cluster(tmp_path, 1, registrars=(sqlite.register,), archive=archive) as one:
        for sql in SCHEMA:
            write(one.nodes[0], sql)
        one.quiet()
        backup = back_up(one.configs[0], place)
        one.close()
        sqlite.factor = 1
        index_note.forget(one.configs[0])
        assert write(one.restart(0), "DELETE FROM t WHERE f(a) = 2").rowcount == 1
        state = one.settle()
        eventually(
            lambda: (one.nodes[0].status()["archive"]["index"] or 0) >= state["applied_index"], "it is archived"
        )
        reached = replay(one.configs[0], Kept(place, [backup], place), NEWEST, tmp_path / "replayed")
        assert reached.digest.startswith(state["digest"])
