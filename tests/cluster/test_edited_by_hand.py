"""A cluster of one whose file another program edits or replaces: it goes on with that, as a site on SQLite does."""

from __future__ import annotations

import json
import os
import shutil
import signal
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from django_raftsqlite.core.driver.connection import Connection
from django_raftsqlite.core.exceptions import OperationalError, TransactionConflict
from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.process import ProcessNode
from django_raftsqlite.core.node.start import adoption
from tests.support.forks import fork
from tests.support.nodes import cluster, eventually, read, write
from tests.support.ports import free_ports

Open = Callable[[], ProcessNode]
ALL = "SELECT x FROM t ORDER BY rowid"


@pytest.fixture
def config(tmp_path: Path) -> NodeConfig:
    (port,) = free_ports(1)
    address = f"127.0.0.1:{port}"
    return NodeConfig(tmp_path / "db.sqlite3", address, (address,), secret="s" * 16, timeout=3.0)


@pytest.fixture
def start(config: NodeConfig) -> Iterator[Open]:
    """Starts the node, which is stopped in the end."""
    made: list[ProcessNode] = []

    def make() -> ProcessNode:
        made.append(ProcessNode(config))
        made[-1].backend()
        return made[-1]

    yield make
    for node in made:
        node.close()


def by_hand(path: Path, sql: str) -> None:
    """What the sqlite3 program does, or DB Browser."""
    code = "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=10).executescript(sys.argv[2])"
    subprocess.run([sys.executable, "-c", code, str(path), sql], check=True, timeout=30)


def back_up(path: Path) -> Path:
    copy = path.with_suffix(".copy")
    with closing(sqlite3.connect(path)) as source, closing(sqlite3.connect(copy)) as target:
        source.backup(target)
    return copy


@pytest.mark.parametrize("rows", [1, 2000], ids=["small", "checkpointed"])
def test_a_row_that_is_edited_while_the_node_runs_is_taken_over(
    config: NodeConfig, start: Open, caplog: pytest.LogCaptureFixture, rows: int
) -> None:
    """Also where the other program writes the WAL back, as it does from 1000 pages on."""
    node = start()
    write(node, "CREATE TABLE t(x)")
    write(node, "INSERT INTO t VALUES ('ours')")
    write(
        node,
        "CREATE TABLE filler AS SELECT randomblob(3000) FROM (SELECT value FROM json_each(?))",
        str(list(range(rows))),
    )
    for number in range(3):
        by_hand(config.name, f"INSERT INTO t VALUES ('by hand {number}')")
        write(node, f"INSERT INTO t VALUES ('ours {number}')")
    seen = [("ours",), *((f"{who} {number}",) for number in range(3) for who in ("by hand", "ours"))]
    assert read(node, ALL) == seen
    assert "this node continues with this file" in caplog.text and node.status()["role"] == "leader"
    node.close()
    assert read(start(), ALL) == seen


SLOW_DISK = """
import apsw, sys, time

class File(apsw.VFSFile):
    def xSync(self, flags):
        time.sleep(0.3)
        super().xSync(flags)

    def xTruncate(self, size):
        print("the checkpoint has written its pages", flush=True)
        super().xTruncate(size)

class Disk(apsw.VFS):
    def xOpen(self, name, flags):
        return File("", name, flags)

disk = Disk("slow", "")
connection = apsw.Connection(sys.argv[1], vfs="slow")
connection.set_busy_timeout(10_000)
connection.execute("INSERT INTO t VALUES ('by hand'); PRAGMA wal_checkpoint").fetchall()
"""


def test_an_edit_is_taken_over_in_the_middle_of_its_checkpoint(config: NodeConfig, start: Open) -> None:
    node = start()
    write(node, "CREATE TABLE t(x)")
    with subprocess.Popen([sys.executable, "-c", SLOW_DISK, config.name], stdout=subprocess.PIPE) as other:
        other.stdout.readline()
        write(node, "INSERT INTO t VALUES ('ours')")
        assert other.wait(30) == 0
    stays(node, [("by hand",), ("ours",)])


@pytest.mark.parametrize(
    "script",
    [
        "INSERT INTO t VALUES (1); PRAGMA wal_checkpoint; INSERT INTO t VALUES (2)",
        "INSERT INTO t VALUES (1), (2); PRAGMA wal_checkpoint(TRUNCATE)",
        "INSERT INTO t VALUES (1); CREATE TABLE big AS SELECT zeroblob(5e6); INSERT INTO t VALUES (2)",
    ],
    ids=["restarted", "truncated", "an import"],
)
def test_an_edit_is_taken_over_after_its_wal_has_begun_again(config: NodeConfig, start: Open, script: str) -> None:
    node = start()
    write(node, "CREATE TABLE t(x)")
    by_hand(config.name, script)
    stays(node, [(1,), (2,)])
    node.close()
    assert read(start(), ALL) == [(1,), (2,), ("since",)]


def test_a_transaction_that_saw_what_was_edited_since_is_a_conflict(config: NodeConfig, start: Open) -> None:
    node = start()
    write(node, "CREATE TABLE t(x)")
    write(node, "INSERT INTO t VALUES (2)")
    with closing(Connection(node, timeout=5.0)) as connection:
        cursor = connection.cursor()
        cursor.execute("BEGIN")
        assert cursor.execute("SELECT x FROM t").fetchall() == [(2,)]
        by_hand(config.name, "UPDATE t SET x = 3")
        with pytest.raises(TransactionConflict):
            cursor.execute("UPDATE t SET x = 2 + 1")
            connection.commit()
    assert read(node, "SELECT x FROM t") == [(3,)]


def test_who_joins_later_gets_what_was_edited(config: NodeConfig, start: Open, tmp_path: Path) -> None:
    """The log does not have it."""
    node = start()
    write(node, "CREATE TABLE t(x)")
    by_hand(config.name, "INSERT INTO t VALUES ('by hand')")
    write(node, "INSERT INTO t VALUES ('ours')")
    (port,) = free_ports(1)
    (tmp_path / "second").mkdir()
    other = NodeConfig(
        tmp_path / "second" / "db.sqlite3", f"127.0.0.1:{port}", (), join=(config.address,), secret="s" * 16
    )
    with closing(ProcessNode(other)) as second:
        second.backend()
        eventually(lambda: len(node.status()["members"]) == 2, "it is a member")
        write(node, "INSERT INTO t VALUES ('both')")
        eventually(lambda: second.status()["applied_index"] == node.status()["applied_index"], "it has caught up")
        assert read(second, ALL) == [("by hand",), ("ours",), ("both",)]


def monday_and_tuesday(config: NodeConfig, start: Open) -> Path:
    """A node that was backed up on Monday, and was stopped on Tuesday."""
    node = start()
    write(node, "CREATE TABLE t(x)")
    write(node, "INSERT INTO t VALUES ('monday')")
    node.close()
    copy = back_up(config.name)
    node = start()
    write(node, "INSERT INTO t VALUES ('tuesday')")
    write(node, "UPDATE t SET x = x || '!'")
    node.close()
    return copy


def stays(node: ProcessNode, rows: list[Any]) -> None:
    """What is there at the first look is there a second later, and after a restart."""
    assert read(node, ALL) == rows
    write(node, "INSERT INTO t VALUES ('since')")
    assert read(node, ALL) == [*rows, ("since",)]
    assert read(node, "PRAGMA integrity_check") == [("ok",)]


def test_a_backup_that_is_copied_over_the_file_of_a_stopped_node_is_what_it_goes_on_with(
    config: NodeConfig, start: Open
) -> None:
    """The way SQLite sites are restored. Nothing of the log is applied on top of it."""
    shutil.copyfile(monday_and_tuesday(config, start), config.name)
    stays(start(), [("monday",)])


def test_another_sites_file_is_taken_as_it_is(config: NodeConfig, start: Open) -> None:
    monday_and_tuesday(config, start)
    config.name.unlink()
    by_hand(config.name, "CREATE TABLE t AS SELECT 'another site' AS x")
    stays(start(), [("another site",)])


@pytest.mark.parametrize("how", ["overwritten", "replaced"])
def test_a_file_that_is_replaced_while_the_node_runs_is_refused_until_the_next_start(
    config: NodeConfig, start: Open, how: str, caplog: pytest.LogCaptureFixture
) -> None:
    """Its connections are to the former file, and its -wal belongs to that."""
    copy = monday_and_tuesday(config, start)
    node = start()
    write(node, "INSERT INTO t VALUES ('wednesday')")
    time.sleep(0.01)  # the clock of files may be coarse
    if how == "overwritten":
        shutil.copyfile(copy, config.name)
    else:
        copy.replace(config.name)
    with pytest.raises(OperationalError, match="Restart this process to continue with the file"):
        write(node, "INSERT INTO t VALUES ('lost')")
    node.close()
    stays(start(), [("monday",)])
    (aside,) = config.folder.glob("replaced-*")
    assert (aside / "db.sqlite3-wal").stat().st_size and b"wednesday" in (aside / "log.sqlite3").read_bytes()
    assert "It lacks 4 of this node's writes" in caplog.text and str(aside) in caplog.text


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(("away", "back"), [("mv $0 $0.x", "mv $0.x $0"), ("cp $0 $0.x; : > $0", "cp $0.x $0")])
def test_a_node_that_has_stopped_goes_on_with_all_writes_when_its_file_is_back(
    config: NodeConfig, start: Open, away: str, back: str, restarts: bool
) -> None:
    node = start()
    write(node, "CREATE TABLE t AS SELECT 'acknowledged' AS x")
    subprocess.run(["sh", "-c", away, config.name], check=True)
    eventually(lambda: node.status()["role"] == "failed", "it stops")
    if restarts:
        node.close()
    subprocess.run(["sh", "-c", back, config.name], check=True)
    node = start() if restarts else node
    eventually(lambda: node.status()["role"] == "leader", "it goes on")
    stays(node, [("acknowledged",)])


@pytest.mark.parametrize("tool", ["cp $0 $0.x; mv $0.x $0", "rm $0-wal $0-shm"])
def test_files_that_are_swapped_or_deleted_are_put_back_for_all_readers(
    config: NodeConfig, start: Open, tool: str
) -> None:
    node = start()
    write(node, "CREATE TABLE t AS SELECT 'acknowledged' AS x")
    assert read(node, ALL)
    subprocess.run(["sh", "-c", tool, config.name], check=True)
    write(node, "UPDATE t SET x = x || '!'")
    stays(node, [("acknowledged!",)])


def test_an_earlier_releases_guess_that_the_file_was_replaced_discards_nothing(
    config: NodeConfig, start: Open
) -> None:
    killed(config, "CREATE TABLE t AS SELECT 'acknowledged' AS x")
    note = config.folder / "file.json"
    note.write_text(json.dumps(json.loads(note.read_text()) | {"synced": True, "whole": ["", -1, ""]}))
    stays(start(), [("acknowledged",)])


def test_a_process_that_reads_its_own_files_keeps_its_locks(config: NodeConfig, start: Open) -> None:
    node = start()
    write(node, "CREATE TABLE t(x)")
    for path in filter(Path.is_file, config.name.parent.rglob("*")):
        path.read_bytes()
    for path, code in [
        (config.folder / "lock", "import fcntl; fcntl.lockf(open(path, 'r+'), fcntl.LOCK_EX | fcntl.LOCK_NB)"),
        (config.folder / "log.sqlite3", "sqlite3.connect(path, 0).execute('PRAGMA user_version')"),
        (config.name, "sqlite3.connect(path, 0).execute('PRAGMA journal_mode = DELETE')"),
    ]:
        command = [sys.executable, "-c", f"import sqlite3; path = {str(path)!r}; {code}"]
        said = subprocess.run(command, check=False, capture_output=True, text=True).stderr
        assert "database is locked" in said or "BlockingIOError" in said, path
    stays(node, [])


def test_a_file_that_was_deleted_is_made_again_from_a_log_that_has_everything(
    config: NodeConfig, start: Open, caplog: pytest.LogCaptureFixture
) -> None:
    monday_and_tuesday(config, start)
    config.name.unlink()
    stays(start(), [("monday!",), ("tuesday!",)])
    assert "delete both" in caplog.text


def test_a_file_that_the_log_rebuilds_differently_is_served_only_on_request(config: NodeConfig) -> None:
    """A function has changed its meaning since the write, as may a new SQLite."""
    meaning = [1]

    def register(registry: Any) -> None:
        registry.create_function("f", 0, lambda: meaning[0], deterministic=True)

    config = replace(config, registrars=(register,))
    with closing(ProcessNode(config)) as node:
        write(node, "CREATE TABLE t(x)")
        write(node, "INSERT INTO t VALUES (f())")
    meaning[0] = 2
    config.name.unlink()
    for _ in range(2):  # a supervisor restarts the node
        with closing(ProcessNode(config)) as node:
            eventually(lambda node=node: "suspect.json" in (node.status()["reason"] or ""), "it stops itself", 5)
            with pytest.raises(OperationalError, match="differs from the lost file"):
                read(node, ALL)
    (config.folder / "suspect.json").unlink()
    with closing(ProcessNode(config)) as node:
        write(node, "INSERT INTO t VALUES (3)")
        assert read(node, ALL) == [(2,), (3,)]


def test_a_file_that_was_deleted_is_missed_where_the_log_does_not_have_everything(
    config: NodeConfig, start: Open
) -> None:
    """Nobody can tell an accident from a wish: neither half of the database is served, nor an empty one."""
    by_hand(config.name, "CREATE TABLE t AS SELECT 'from before' AS x")
    copy = back_up(config.name)
    node = start()
    write(node, "INSERT INTO t VALUES ('ours')")
    node.close()
    for _ in range(2):
        config.name.unlink(missing_ok=True)
        with pytest.raises(OperationalError, match=f"rm -r {config.folder}"):
            start()
        assert not config.name.exists()
    shutil.copyfile(copy, config.name)
    node = start()
    stays(node, [("from before",)])
    node.close()
    config.name.unlink()
    shutil.rmtree(config.folder)
    assert read(start(), "SELECT * FROM sqlite_schema WHERE name = 't'") == []


def test_members_whose_files_were_all_deleted_make_them_again(tmp_path: Path) -> None:
    with cluster(tmp_path, 3) as trio:
        write(trio.nodes[0], "CREATE TABLE t AS SELECT 1 AS x")
        trio.settle()
        trio.close()
        for config in trio.configs:
            config.name.unlink()
        trio.nodes = [ProcessNode(config) for config in trio.configs]
        trio.start()
        assert [read(node, "SELECT x FROM t") for node in trio.nodes] == [[(1,)]] * 3


def killed(config: NodeConfig, sql: str) -> None:
    """A process that hosts the node, writes this, and is killed."""

    def run() -> None:
        node = ProcessNode(config)
        write(node, sql)
        os.kill(os.getpid(), signal.SIGKILL)

    pid = fork()
    if not pid:
        run()
    os.waitpid(pid, 0)
    assert config.name.with_name("db.sqlite3-wal").stat().st_size


@pytest.mark.parametrize("how", ["copied from a stopped node", "backed up while it ran"])
def test_a_backup_that_is_copied_over_the_file_of_a_killed_node_never_meets_its_wal(
    config: NodeConfig, start: Open, how: str
) -> None:
    """SQLite lays a -wal over whatever file is beside it."""
    node = start()
    write(node, "CREATE TABLE t(x)")
    write(node, "INSERT INTO t VALUES ('monday')")
    if how == "backed up while it ran":
        copy = back_up(config.name)
        node.close()
    else:
        node.close()
        copy = Path(shutil.copy(config.name, config.name.with_suffix(".copy")))
    node = start()
    write(node, "INSERT INTO t VALUES ('tuesday')")
    node.close()
    killed(config, "UPDATE t SET x = x || '!'")
    shutil.copyfile(copy, config.name)
    stays(start(), [("monday",)])


def test_a_newer_file_over_that_of_a_killed_node_never_meets_its_wal(config: NodeConfig, start: Open) -> None:
    """One that was in use when it was copied, such as that of the machine that has the rest."""
    start().close()
    killed(config, "CREATE TABLE t AS SELECT 'monday' AS x")
    old = config.name.parent.with_name("old")
    shutil.copytree(config.name.parent, old, ignore=shutil.ignore_patterns("socket"))
    node = start()
    write(node, "INSERT INTO t VALUES ('tuesday')")
    copy = config.name.with_suffix(".copy")

    def written_back() -> bool:
        shutil.copyfile(config.name, copy)
        with closing(sqlite3.connect(f"{copy.as_uri()}?immutable=1", uri=True)) as connection:
            try:
                whole = connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
                return whole and len(connection.execute(ALL).fetchall()) == 2
            except sqlite3.DatabaseError:  # copied before the checkpoint, or in the middle of it
                return False

    eventually(written_back, "all is in the file")
    node.close()
    shutil.rmtree(config.folder)
    for path in old.iterdir():
        (shutil.copytree if path.is_dir() else shutil.copy)(path, config.name.with_name(path.name))
    shutil.copyfile(copy, config.name)
    stays(start(), [("monday",), ("tuesday",)])


def test_the_file_of_a_killed_node_goes_on_with_its_wal(config: NodeConfig, start: Open) -> None:
    start().close()
    killed(config, "CREATE TABLE t AS SELECT 'monday' AS x")
    killed(config, "INSERT INTO t VALUES ('tuesday')")
    stays(start(), [("monday",), ("tuesday",)])


def test_what_is_written_to_a_copy_beside_an_old_wal_survives_a_kill(config: NodeConfig, start: Open) -> None:
    """SQLite continues that -wal, and does not note in the copy, which is of a stopped node, that there is one."""
    node = start()
    write(node, "CREATE TABLE t(x)")
    wal = config.name.with_name("db.sqlite3-wal")
    old = wal.read_bytes()
    node.close()
    assert not wal.exists()
    wal.write_bytes(old)
    killed(config, "INSERT INTO t VALUES ('acknowledged')")
    stays(start(), [("acknowledged",)])


def copied_to_a_new_folder(config: NodeConfig, start: Open) -> NodeConfig:
    """Return the settings of a new node, whose file is a copy of a running one's, with its backups and an abort."""
    node = start()
    write(node, "CREATE TABLE t(x)")
    write(node, "INSERT INTO t VALUES ('copied')")
    node.claim_backup(b"b" * 16, timeout=10)
    name = config.name.parent / "new" / config.name.name
    name.parent.mkdir()
    back_up(config.name).rename(name)
    by_hand(name, "INSERT INTO _raftsqlite_meta VALUES ('abort', x'0000000000000005')")
    (port,) = free_ports(1)
    return replace(config, name=name, address=f"127.0.0.1:{port}", peers=(f"127.0.0.1:{port}",))


def test_a_copy_without_its_log_begins_a_history_of_its_own(config: NodeConfig, start: Open) -> None:
    new = copied_to_a_new_folder(config, start)
    lineage = "SELECT lineage FROM _raftsqlite_state"
    inherited = "SELECT key FROM _raftsqlite_meta WHERE key IN ('abort', 'database') OR key GLOB 'backup *'"
    with closing(sqlite3.connect(new.name)) as copy:
        lineages = copy.execute(lineage).fetchall()
        assert len(copy.execute(inherited).fetchall()) == 3
    for row in ("first start", "second start"):
        with closing(ProcessNode(replace(new, secret=None))) as node:
            write(node, "INSERT INTO t VALUES (?)", row)
            lineages += read(node, lineage)
            assert read(node, inherited) == []
    assert lineages[0] != lineages[1] == lineages[2]
    (port,) = free_ports(1)
    other = NodeConfig(new.name.with_name("second"), f"127.0.0.1:{port}", (), join=new.peers, secret=new.secret)
    with closing(ProcessNode(new)) as node, closing(ProcessNode(other)) as second:
        node.backend()
        second.backend()
        eventually(lambda: second.status()["digest"] == node.status()["digest"], "a member that joins has caught up")
        assert read(second, ALL) == [("copied",), ("first start",), ("second start",)]


def test_a_copy_is_adopted_after_an_earlier_release_has_refused_it(
    config: NodeConfig, start: Open, monkeypatch: pytest.MonkeyPatch
) -> None:
    """That start has left an empty log."""
    new = replace(copied_to_a_new_folder(config, start), secret=None)
    with monkeypatch.context() as earlier, closing(ProcessNode(new)) as node:
        earlier.setattr(adoption, "adopt_copy", lambda *_: False)
        with pytest.raises(OperationalError, match="do not belong together"):
            node.backend()
    with closing(ProcessNode(new)) as node:
        write(node, "INSERT INTO t VALUES ('new')")
        assert read(node, ALL) == [("copied",), ("new",)]


def test_a_node_that_others_may_have_joined_does_not_adopt_a_copy(config: NodeConfig, start: Open) -> None:
    """It would begin a second history beside theirs."""
    new = copied_to_a_new_folder(config, start)
    with closing(ProcessNode(new)) as node, pytest.raises(OperationalError, match=r"belong together.*raft load"):
        node.backend()


def test_a_node_with_peers_does_not_adopt_a_copy(config: NodeConfig, start: Open) -> None:
    new = copied_to_a_new_folder(config, start)
    peers = (new.address, *(f"127.0.0.1:{port}" for port in free_ports(2)))
    with closing(ProcessNode(replace(new, peers=peers))) as node:
        assert "do not belong together" in str(node.status())
