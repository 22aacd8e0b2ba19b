"""A past moment as a file, the drill, and moments as people type them."""

from __future__ import annotations

import json
import shutil
import sqlite3
from contextlib import closing
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from django.core.management.base import CommandError

from django_raftsqlite.core.node.api import ArchiveConfig, NodeConfig
from django_raftsqlite.core.node.log.archive_segments import (
    decode_digests,
    decode_segment,
    encode_segment,
    parse_name,
)
from django_raftsqlite.core.node.registry import close_node, open_node
from django_raftsqlite.ops.backups import archived_log
from django_raftsqlite.ops.backups.drill import last_drill
from django_raftsqlite.ops.backups.places import Folder
from django_raftsqlite.ops.backups.times import parse_duration, parse_recovery_target
from tests.support.backups import command
from tests.support.nodes import eventually, read, write

pytestmark = pytest.mark.slow

ROWS = "SELECT * FROM t ORDER BY id"


def config_in(folder: Path) -> NodeConfig:
    kept = Folder(folder / "storage" / "raftsqlite" / "default")
    archive = ArchiveConfig(lambda: kept, 0.1, 10**6)
    return NodeConfig(folder / "db.sqlite3", "localhost", ("localhost",), durable=False, archive=archive)


@dataclass
class StoppedNode:
    """A stopped node with two backups, an archive, and the rows that it had at some log indexes."""

    folder: Path
    states: dict[int, list]

    @property
    def config(self) -> NodeConfig:
        return config_in(self.folder)

    @property
    def kept(self) -> Path:
        return self.folder / "storage" / "raftsqlite" / "default"

    def backups(self) -> list[Path]:
        return sorted(self.kept.glob("*.sqlite3"), key=lambda path: int(path.name.split("-")[2]))

    def segments(self) -> list[Path]:
        return sorted(path for path in (self.kept / "log").rglob("*") if path.is_file())


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> StoppedNode:
    site = StoppedNode(tmp_path_factory.mktemp("site"), {})
    site.kept.mkdir(parents=True)
    config = site.config
    node = open_node(config)
    try:
        write(node, "CREATE TABLE t (id INTEGER PRIMARY KEY, x)")
        write(node, "CREATE TABLE django_migrations AS SELECT 1 AS id, 'shop' AS app, '0007_stock' AS name")
        eventually(lambda: node.status()["archive"]["name"], "the archive is begun")
        for step in range(6):
            if step in {0, 3}:
                command(config, "backup", str(site.kept))
            write(node, "INSERT INTO t (x) VALUES (randomblob(8)), (abs(random()))")
            write(node, "DELETE FROM t WHERE id = ?", step)
            site.states[node.status()["applied_index"]] = read(node, ROWS)
            eventually(lambda: node.status()["archive"]["behind"] == 0, "everything is archived")
    finally:
        close_node(config.name)
    return site


@pytest.fixture
def site(original: StoppedNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> StoppedNode:
    monkeypatch.setattr(archived_log, "UPLOAD_SECONDS", 0.0)
    monkeypatch.setattr(archived_log, "POLL_SECONDS", 0.05)
    return StoppedNode(shutil.copytree(original.folder, tmp_path / "site"), original.states)


def laptop(tmp_path: Path) -> NodeConfig:
    """Settings without an archive, whose database's folder does not exist."""
    return replace(config_in(tmp_path / "nowhere"), archive=None)


def rows_of(path: Path, query: str = ROWS) -> list:
    with closing(sqlite3.connect(f"{path.as_uri()}?mode=ro", uri=True)) as connection:
        return connection.execute(query).fetchall()


def flip(path: Path) -> None:
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)


def test_the_file_has_the_content_of_its_index_and_needs_only_a_copy_of_the_storage(
    site: StoppedNode, tmp_path: Path
) -> None:
    out = tmp_path / "out"
    out.mkdir()
    for index, rows in site.states.items():
        path = out / f"{index}.sqlite3"
        storage = str(site.folder / "storage")
        said = command(laptop(tmp_path), "restore", storage, "--to-index", str(index), "--into", str(path))
        assert rows_of(path) == rows
        assert rows_of(path, "SELECT name FROM sqlite_schema") == [("t",), ("django_migrations",)]
        assert path.stat().st_mode & 0o777 == 0o600
        assert "shop.0007_stock" in said
    assert len(list(out.iterdir())) == len(site.states)
    assert not (tmp_path / "nowhere").exists()


def test_a_backup_and_a_typed_moment_go_into_files_and_the_node_stays_as_it_is(
    site: StoppedNode, tmp_path: Path
) -> None:
    before = site.config.name.read_bytes()
    command(site.config, "restore", str(site.kept), "--into", str(tmp_path / "backup"))
    command(site.config, "restore", "--to", "0 s ago", "--into", str(tmp_path / "now"))
    states = list(site.states.values())
    assert (rows_of(tmp_path / "backup"), rows_of(tmp_path / "now")) == (states[2], states[-1])
    assert site.config.name.read_bytes() == before


def test_a_restore_reads_only_the_segments_between_the_backups_around_its_target(
    site: StoppedNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """And the newest segment, to say what lies beyond."""
    first, second = (json.loads(Path(f"{path}.json").read_text()) for path in site.backups())
    opened: set[str] = set()
    original = Folder.open
    monkeypatch.setattr(Folder, "open", lambda self, name: opened.add(Path(name).name) or original(self, name))
    between = datetime.fromisoformat(first["time"]) + timedelta(milliseconds=1)
    after = datetime.fromisoformat(second["time"]) + timedelta(milliseconds=1)
    for number, (target, lowest, highest) in enumerate(
        [
            (["--to-index", str(min(site.states))], first["index"], second["index"]),
            (["--to", between.isoformat()], first["index"], second["index"]),
            (["--to", after.isoformat()], second["index"], max(site.states)),
        ]
    ):
        opened.clear()
        said = command(laptop(tmp_path), "restore", str(site.kept), *target, "--into", str(tmp_path / str(number)))
        assert "later log entries" in said
        read = [parse_name(path.name) for path in site.segments()[:-1] if path.name in opened]
        assert read and all(name.last >= lowest and name.first <= highest for name in read)


def test_the_listed_time_of_an_older_releases_backup_can_be_restored(site: StoppedNode, tmp_path: Path) -> None:
    """That time is cut to seconds, so the backup has entries from after it."""
    path = Path(f"{site.backups()[0]}.json")
    manifest = json.loads(path.read_text())
    listed = datetime.fromisoformat(manifest["time"]).replace(microsecond=0).isoformat()
    path.write_text(json.dumps({**manifest, "time": listed}))
    assert listed in command(site.config, "backups")
    command(site.config, "restore", "--to", listed, "--into", str(tmp_path / "past"))
    assert rows_of(tmp_path / "past") == []


def test_a_time_in_a_gap_is_refused_and_never_gives_the_next_backup(site: StoppedNode, tmp_path: Path) -> None:
    first, second = (json.loads(Path(f"{path}.json").read_text()) for path in site.backups())
    for path in site.segments():
        if parse_name(path.name).last > first["index"] and parse_name(path.name).first <= second["index"]:
            path.unlink()
    before = datetime.fromisoformat(second["time"]) - timedelta(milliseconds=1)
    with pytest.raises(CommandError, match="the archive lacks the log entries"):
        command(site.config, "restore", "--to", before.isoformat(), "--into", str(tmp_path / "past"))


def test_a_developers_own_database_does_not_hide_the_backups(site: StoppedNode, tmp_path: Path) -> None:
    config = replace(config_in(tmp_path), archive=None)
    with closing(sqlite3.connect(config.name)) as own:
        own.execute("CREATE TABLE mine (a)")
    command(config, "restore", str(site.kept), "--into", str(tmp_path / "past"))
    assert rows_of(tmp_path / "past") == list(site.states.values())[2]


def test_no_file_is_overwritten_or_left_behind_and_yes_is_refused(site: StoppedNode, tmp_path: Path) -> None:
    out = tmp_path / "out"
    out.mkdir()
    (out / "mine").write_text("mine")
    for backup in site.backups():
        flip(backup)
    for arguments, message in [
        ([str(out / "mine")], "never overwritten"),
        ([str(site.config.name)], "the NAME of the database itself"),
        ([str(out / "no" / "file")], "there is no directory"),
        ([str(out / "new"), "--yes"], "leave --yes out"),
        ([str(out / "new")], "is damaged"),
    ]:
        with pytest.raises(CommandError, match=message):
            command(site.config, "restore", str(site.kept), "--into", *arguments)
    assert {path.name: path.read_text() for path in out.iterdir()} == {"mine": "mine"}


def test_a_drill_passes_beside_a_node_and_without_one(site: StoppedNode, tmp_path: Path) -> None:
    reached = f"the archive up to log index {max(site.states)} took"
    assert reached in command(site.config, "drill")
    assert reached in command(laptop(tmp_path), "drill", str(site.kept))
    assert last_drill(site.config.name, passed=True) is not None
    assert last_drill(site.config.name, passed=False) is None
    assert list(site.config.folder.glob("backup-*")) == []


def test_without_an_archive_a_drill_checks_the_newest_backup(site: StoppedNode) -> None:
    shutil.rmtree(site.kept / "log")
    config = replace(site.config, archive=None)
    assert f"The drill passed: {site.backups()[-1].name} took" in command(config, "drill", str(site.kept))
    flip(site.backups()[-1])
    with pytest.raises(CommandError, match="is damaged"):
        command(config, "drill", str(site.kept))


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        pytest.param(lambda site: flip(site.backups()[-1]), "is damaged", id="the newest backup"),
        pytest.param(lambda site: flip(site.backups()[0]), "is damaged", id="the backup before"),
        pytest.param(lambda site: site.backups()[-1].unlink(), "its data file is missing", id="a missing backup"),
        pytest.param(lambda site: Path(f"{site.backups()[-1]}.json").write_text("{"), "not JSON", id="a manifest"),
        pytest.param(lambda site: flip(site.segments()[-1]), "the archive ends", id="the last segment"),
        pytest.param(lambda site: flip(site.segments()[-2]), "the archive lacks", id="another segment"),
        pytest.param(lambda site: site.segments()[-5].unlink(), "possible: the archive lacks", id="an earlier gap"),
        pytest.param(lambda site: site.segments()[-1].unlink(), "has stopped at log index", id="a stopped archive"),
    ],
)
def test_a_drill_fails_for_damage(site: StoppedNode, damage, message: str) -> None:
    damage(site)
    with pytest.raises(CommandError, match=f"the drill failed: .*{message}") as caught:
        command(site.config, "drill")
    assert caught.value.returncode == 1
    assert last_drill(site.config.name, passed=True) is None
    assert last_drill(site.config.name, passed=False) is not None


def record_digests(site: StoppedNode, change) -> None:
    """Write the segments again, with ``change(index, digest)`` in the place of each digest."""
    for path in site.segments():
        name, archive, data = parse_name(path.name), bytes.fromhex(path.parents[1].name), path.read_bytes()
        digests = {index: change(index, bytes.fromhex(each)) for index, each in decode_digests(name, data).items()}
        known = {index: digest for index, digest in digests.items() if digest}
        name, data = encode_segment(archive, decode_segment(name, archive, data), known)
        path.unlink()
        path.with_name(str(name)).write_bytes(data)


def test_a_replay_with_another_digest_fails_and_says_where_but_a_file_is_still_written(
    site: StoppedNode, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The difference begins within a segment. A moment before it is restored without a warning."""
    *_, wrong, last = site.states
    record_digests(site, lambda index, digest: bytes(4) if index >= wrong else digest)
    where = f"differs from log index {wrong} on.*The last state that matches is --to-index {wrong - 1}"
    with pytest.raises(CommandError, match=f"the drill failed: .*{where}"):
        command(site.config, "drill")
    try:
        with pytest.raises(CommandError, match=f"{where}.*--into FILE"):
            command(site.config, "restore", "--to-index", str(wrong), "--yes")
        assert read(open_node(site.config), ROWS) == site.states[last]
    finally:
        close_node(site.config.name)

    command(site.config, "restore", "--to-index", str(wrong - 1), "--into", str(tmp_path / "before"))
    assert "Warning" not in capsys.readouterr().err
    command(site.config, "restore", "--to-index", str(last), "--into", str(tmp_path / "after"))
    assert f"differs from log index {wrong} on" in capsys.readouterr().err
    assert rows_of(tmp_path / "after") == site.states[last]


def test_a_replay_that_computes_other_rows_fails_the_drill(site: StoppedNode) -> None:
    """Here the archive is sound, and only the newest backup exists, so no backup lies on the way."""
    site.backups()[0].with_suffix(".sqlite3.json").unlink()
    site.backups()[0].unlink()
    assert "The drill passed" in command(site.config, "drill")

    def other_abs(registry) -> None:
        registry.create_function("abs", 1, lambda _: 4, deterministic=True)

    with pytest.raises(CommandError, match="gives a state that the cluster did not have"):
        command(replace(site.config, registrars=(other_abs,)), "drill")


@pytest.mark.parametrize("fault", ["no digests", "a leader that had diverged"])
def test_missing_digests_and_wrong_ones_that_later_ones_refute_stop_no_restore(site: StoppedNode, fault: str) -> None:
    *_, wrong, _ = site.states
    if fault == "no digests":
        record_digests(site, lambda index, digest: None)
    else:
        record_digests(site, lambda index, digest: bytes(4) if index == wrong else digest)
    assert "The drill passed" in command(site.config, "drill")


def test_a_drill_fails_for_an_old_backup(site: StoppedNode) -> None:
    with pytest.raises(CommandError, match="--max-age allows"):
        command(site.config, "drill", "--max-age", "0s")


@pytest.mark.parametrize(
    "text",
    [
        "2026-12-24T08:00:00Z",
        "20261224T080000Z",
        " 2026-12-24t08:00:00z ",
        "2026-12-24 08:00 UTC",
        "2026-12-24 08:00:00.000 UTC",
        "2026-12-24T09:00+01:00",
        "2026-12-24T08:00:00.000+00:00",
    ],
)
def test_a_moment_is_read_as_the_manual_and_the_commands_write_it(text: str) -> None:
    assert parse_recovery_target(text) == datetime(2026, 12, 24, 8, tzinfo=UTC)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("2026-12-24 18:00", "no offset"),
        ("2026-12-24", "no offset"),
        ("2026-12-24 UTC", "isoformat"),
        ("yesterday", "isoformat"),
        ("8:00Z", "isoformat"),
        ("01/02/2026 8:00Z", "isoformat"),
        ("Thu Dec 24 08:00:00 UTC 2026", "isoformat"),
        ("2026-12-24 18:00 CST", "isoformat"),
        ("2026-12-24 18:00 Europe/Berlin", "isoformat"),
        ("2026-12-24 06:00 PM UTC", "isoformat"),
        ("2026-12-24 03:00 UTC-05:00", "isoformat"),
        ("2026-12-24 09:00+01:00 UTC", "isoformat"),
        ("2026-12-24 14.03 UTC", "time of day"),
        ("2026-12-24 14-03", "time of day"),
        ("2026-12-24-14-03", "time of day"),
        ("2026-12-24 03:03:00.123456 PM UTC", "(time of day|isoformat)"),
        ("2026-02-30 18:00 UTC", "day"),
        ("3 months ago", "not a length of time"),
        ("5 ms ago", "not a length of time"),
    ],
)
def test_an_unclear_moment_is_refused_with_an_example(text: str, reason: str) -> None:
    with pytest.raises(ValueError, match=f"{reason}.*such as 2026-11-20T14:03:00Z"):
        parse_recovery_target(text)


def test_a_moment_may_be_counted_back_from_now() -> None:
    assert [parse_duration(text) for text in ("7200s", "120 mins", "2h", "2 Hours")] == [timedelta(hours=2)] * 4
    before = datetime.now(UTC)
    for text in ("10 min ago", "10 minutes ago"):
        assert before <= parse_recovery_target(text) + timedelta(minutes=10) <= datetime.now(UTC)
