"""Checkpoints never look like a foreign write, never hide one, and lose nothing."""

from __future__ import annotations

import os
import random
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import apsw
import pytest

from django_raftsqlite.core.sqlite.determinism.connections import open_reader
from django_raftsqlite.core.sqlite.dry_run.speculative import SpeculativeConnection
from django_raftsqlite.core.sqlite.entry import Statement
from django_raftsqlite.core.sqlite.errors import Damaged, ForeignWrite, LostWrite
from django_raftsqlite.core.sqlite.file.wal import CHECKPOINT_PAGES, intact
from tests.support.dumps import dump
from tests.support.seeds import choose_seed
from tests.support.syncing import failing_sync

from .replay import CLOCK, REGISTRARS, Replica, encoded

Make = Callable[..., Replica]

TABLE = "CREATE TABLE t(id INTEGER PRIMARY KEY, a)"
FILL = (
    "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 5000) "
    "INSERT INTO t(a) SELECT randomblob(1000) FROM c"
)
"""More than SQLite's page cache holds (2 MB), so that a transaction writes to the WAL before its end."""


@pytest.fixture
def replica(make_replica: Make) -> Replica:
    return make_replica(TABLE, "INSERT INTO t(a) VALUES (1)")


@pytest.fixture
def speculative(replica: Replica) -> Iterator[SpeculativeConnection]:
    speculative = SpeculativeConnection(replica.path, REGISTRARS, durable=False)
    yield speculative
    speculative.close()


def outgrow_cache(speculative: SpeculativeConnection) -> None:
    speculative.begin({})
    speculative.execute(Statement(FILL, None, CLOCK, 7))
    speculative.rollback()


def test_a_large_transaction_on_the_speculative_connection_after_a_checkpoint_is_no_foreign_write(
    replica: Replica, speculative: SpeculativeConnection
) -> None:
    """It begins the WAL anew, which other connections cannot tell from a commit."""
    replica.machine.file.wal.write_back()
    outgrow_cache(speculative)
    replica.done("INSERT INTO t(a) VALUES (2)")
    outgrow_cache(speculative)
    replica.done("INSERT INTO t(a) VALUES (3)")
    assert replica.rows("SELECT a FROM t") == [(1,), (2,), (3,)]


def test_nor_is_it_before_the_next_checkpoint_or_vacuum(replica: Replica, speculative: SpeculativeConnection) -> None:
    """Both change the WAL, in which the cause is found, before the next entry's transaction."""
    replica.machine.file.wal.write_back()
    outgrow_cache(speculative)
    assert replica.machine.file.empty_wal(lambda: False)
    replica.done("INSERT INTO t(a) VALUES (2)")
    replica.machine.file.wal.write_back()
    outgrow_cache(speculative)
    replica.done("VACUUM", solo=True)
    assert replica.rows("SELECT a FROM t") == [(1,), (2,)]


def test_a_foreign_write_behind_such_a_transaction_is_noticed(
    replica: Replica, speculative: SpeculativeConnection
) -> None:
    """The WAL holds a commit then, and it is not ours."""
    replica.machine.file.wal.write_back()
    outgrow_cache(speculative)
    with closing(apsw.Connection(str(replica.path))) as foreign:
        foreign.execute("INSERT INTO t(a) VALUES (2)")
    with pytest.raises(ForeignWrite, match="something else wrote"):
        replica.done("INSERT INTO t(a) VALUES (3)")


@pytest.mark.parametrize("emptied", [False, True], ids=["written back", "emptied"])
def test_a_foreign_write_just_before_an_own_checkpoint_is_noticed(replica: Replica, emptied: bool) -> None:
    """The checkpoint writes the foreign pages back, and must not take them for its own."""
    with closing(apsw.Connection(str(replica.path))) as foreign:
        foreign.wal_autocheckpoint(0)
        foreign.execute("INSERT INTO t(a) VALUES (2)")
        if emptied:
            with pytest.raises(ForeignWrite):
                replica.machine.file.empty_wal(lambda: False)
        else:
            replica.machine.file.wal.write_back()
    with pytest.raises(ForeignWrite, match="something else wrote"):
        replica.done("INSERT INTO t(a) VALUES (3)")


@pytest.mark.slow
@pytest.mark.parametrize("round_", range(12))
def test_checkpoints_in_any_order_with_other_work_are_no_foreign_write(
    replica: Replica, speculative: SpeculativeConnection, round_: int
) -> None:
    """Own checkpoints, readers that come and go, dry runs of any size, open or rolled back."""
    chance = random.Random(choose_seed())
    with ExitStack() as stack:
        readers = [stack.enter_context(closing(open_reader(replica.path, REGISTRARS))) for _ in range(2)]

        def read() -> None:
            reader = chance.choice(readers)
            if reader.in_transaction:
                reader.execute("COMMIT")
            else:
                reader.execute("BEGIN").execute("SELECT count(*) FROM t").fetchall()

        def speculate() -> None:
            speculative.rollback()
            speculative.begin({})
            sql = FILL if chance.random() < 0.3 else "UPDATE t SET a = 0"
            speculative.execute(Statement(sql, None, CLOCK, 7))

        def write() -> None:
            speculative.rollback()
            replica.done("INSERT INTO t(a) VALUES (2)")

        def empty() -> None:
            speculative.rollback()
            replica.machine.file.empty_wal(lambda: False)

        def vacuum() -> None:
            speculative.rollback()
            replica.done("VACUUM", solo=True)

        for _ in range(60):
            chance.choice([read, speculate, write, write, replica.machine.file.wal.write_back, empty, vacuum])()
        written = replica.rows("SELECT count(*) FROM t")
        write()
        assert replica.rows("SELECT count(*) - 1 FROM t") == written


@pytest.mark.slow
@pytest.mark.parametrize("emptied", [False, True], ids=["written back", "emptied"])
def test_a_crash_after_a_checkpoint_leaves_an_earlier_state_that_is_replayed(
    replica: Replica, tmp_path: Path, emptied: bool
) -> None:
    """The WAL may lose its newest part (nothing of it was synced), but for what a checkpoint needed of it."""
    chance = random.Random(choose_seed())
    entries: list[tuple[int, bytes]] = []

    def write(number: int) -> None:
        item = replica.next(f"INSERT INTO t(a) VALUES ({number})", "UPDATE t SET a = a || 'x'", low_water=1)
        entries.append((replica.machine.applied_index + 1, encoded(item)))
        replica.apply(item)

    for number in range(20):
        write(number)
    if emptied:
        assert replica.machine.file.empty_wal(lambda: False)
    else:
        replica.machine.file.wal.write_back()
    certain, synced = replica.machine.applied_index, replica.machine.file.wal.size
    for number in range(20, 30):
        write(number)
    begun = replica.machine.file.wal.size
    for crash in range(25):
        path = tmp_path / f"crash{crash}.sqlite3"
        shutil.copyfile(replica.path, path)
        # Before the first commit after the checkpoint, or anywhere in what came after. Where the WAL was not emptied,
        # the commit after a complete checkpoint begins it anew, over what is in the file already.
        length = chance.choice([0, synced, begun, chance.randrange(begun)])
        content = Path(f"{replica.path}-wal").read_bytes()[:length]
        Path(f"{path}-wal").write_bytes(content)
        found = Replica(path)
        try:
            assert certain <= found.machine.applied_index <= replica.machine.applied_index
            for index, data in entries:
                found.machine.apply(index, 1, data)
            assert found.machine.digest == replica.machine.digest
            assert dump(path) == dump(replica.path)
        finally:
            found.close()


# Fsyncs that fail


@pytest.fixture
def on_disk(make_replica: Make) -> Replica:
    """One that fsyncs."""
    return make_replica(TABLE, "INSERT INTO t(a) VALUES (1)", durable=True)


def fill_wal(replica: Replica) -> None:
    """So much that it is written back by itself."""
    replica.done(f"INSERT INTO t(a) VALUES (zeroblob({CHECKPOINT_PAGES * 4096}))")


class Disk:
    """What reaches the disk through ``os``: the bytes that were written to each file and synced since."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.broken = False
        self._written: dict[int, dict[int, bytes]] = {}
        self.synced: dict[int, dict[int, bytes]] = {}
        self._pwrite, self._fsync = os.pwrite, os.fsync
        monkeypatch.setattr(os, "pwrite", self.pwrite)
        monkeypatch.setattr(os, "fsync", self.fsync)

    def pwrite(self, descriptor: int, data: bytes, offset: int) -> int:
        self._written.setdefault(os.fstat(descriptor).st_ino, {})[offset] = data
        return self._pwrite(descriptor, data, offset)

    def fsync(self, descriptor: int) -> None:
        written = self._written.pop(os.fstat(descriptor).st_ino, {})
        if self.broken:
            raise OSError(5, "Input/output error")
        self._fsync(descriptor)
        self.synced.setdefault(os.fstat(descriptor).st_ino, {}).update(written)

    def holds(self, path: Path) -> bool:
        """Whether all of a file was written and then synced."""
        pieces = self.synced.get(path.stat().st_ino, {})
        return b"".join(pieces[offset] for offset in sorted(pieces)) == path.read_bytes()


@pytest.fixture
def disk(monkeypatch: pytest.MonkeyPatch) -> Disk:
    return Disk(monkeypatch)


@pytest.mark.slow
@pytest.mark.parametrize("of_wal", [True, False])
def test_after_an_fsync_that_failed_nothing_is_written_back_before_the_wal_is_written_again(
    on_disk: Replica, disk: Disk, of_wal: bool
) -> None:
    """Also when it was that of a checkpoint that nobody asked for. The next fsync succeeds, and proves nothing."""
    machine, wal = on_disk.machine, on_disk.path.with_name("n0.sqlite3-wal")
    with failing_sync(machine._connection, of_wal=of_wal) as codes:
        fill_wal(on_disk)
        assert codes == [apsw.SQLITE_IOERR_FSYNC]
        disk.broken = True
        for use in (
            machine.file.wal.write_back,
            machine.file.merge_wal,
            lambda: machine.file.empty_wal(lambda: False),
            lambda: on_disk.done("INSERT INTO t(a) VALUES (2)"),
        ):
            with pytest.raises(LostWrite, match=r"n0\.sqlite3 may not be on disk, because an fsync .* failed: "):
                use()
        disk.broken = False
        with pytest.raises(OSError, match="because an fsync"):
            machine.sync()
        assert len(codes) == 1 and not disk.holds(wal)
        machine.file.wal.repair()
        assert disk.holds(wal)
        assert machine.sync() == machine.applied_index
        assert machine.file.wal.write_back()[0] == machine.file.wal.write_back()[1] > CHECKPOINT_PAGES


def test_nor_is_anything_after_one_that_the_log_waited_for(on_disk: Replica, disk: Disk) -> None:
    disk.broken = True
    with pytest.raises(OSError, match="Input/output error"):
        on_disk.machine.sync()
    disk.broken = False
    with pytest.raises(OSError, match="Input/output error"):
        on_disk.machine.sync()
    with pytest.raises(LostWrite, match="Input/output error"):
        on_disk.machine.file.wal.write_back()
    on_disk.done("INSERT INTO t(a) VALUES (2)")
    assert on_disk.machine.sync() == on_disk.machine.applied_index


def test_what_the_system_has_forgotten_is_not_taken_for_what_was_written(on_disk: Replica, disk: Disk) -> None:
    """Some file systems go back to what the disk has when it does not take something."""
    wal = on_disk.path.with_name("n0.sqlite3-wal")
    with failing_sync(on_disk.machine._connection):
        fill_wal(on_disk)
    with wal.open("r+b") as file:
        file.seek(2_000_000)
        file.write(b"x")
    with pytest.raises(Damaged, match="lost data because an fsync failed"):
        on_disk.machine.file.wal.repair()
    on_disk.restart()  # SQLite finds where the WAL ends
    assert on_disk.rows("SELECT a FROM t") == [(1,)]
    fill_wal(on_disk)


@pytest.mark.parametrize("page_size", [512, 4096, 65536])
def test_a_wal_is_known_by_its_checksums(tmp_path: Path, page_size: int) -> None:
    with closing(apsw.Connection(str(tmp_path / "db"))) as connection:
        connection.execute(f"PRAGMA page_size = {page_size}")
        connection.pragma("journal_mode", "wal")
        connection.execute("CREATE TABLE t(a)")
        connection.execute("INSERT INTO t VALUES (randomblob(100000))")
        frames = connection.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_NOOP)[0]
        wal, seed = tmp_path / "db-wal", choose_seed()
        copy, content, chance = tmp_path / "copy", wal.read_bytes(), random.Random(seed)
        assert intact(wal, frames) and not intact(wal, frames + 1)
        for _ in range(20):
            offset = chance.randrange(len(content))
            changed = bytearray(content)
            changed[offset] ^= 1 << chance.randrange(8)
            copy.write_bytes(changed)
            assert not intact(copy, frames), f"seed {seed}, byte {offset}"


def test_what_cannot_be_opened_has_lost_nothing(on_disk: Replica, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(path: str, _flags: int) -> int:
        raise OSError(24, "Too many open files", str(path))

    with monkeypatch.context() as patches:
        patches.setattr(os, "open", refuse)
        with pytest.raises(OSError, match="Too many"):
            on_disk.machine.sync()
    assert on_disk.machine.sync() == on_disk.machine.applied_index


def test_the_next_process_writes_to_the_disk_again_what_the_system_holds(on_disk: Replica, disk: Disk) -> None:
    """All of the WAL, before anything is written back or cut: an fsync alone would find nothing to do."""
    with failing_sync(on_disk.machine._connection) as codes:
        fill_wal(on_disk)
        index, content = on_disk.machine.applied_index, on_disk.rows("SELECT id, length(a) FROM t")
        on_disk.machine.close()
        assert len(codes) == 1, "it was written back at the end"
    wal = on_disk.path.with_name("n0.sqlite3-wal")
    assert not disk.holds(wal)
    on_disk.restart()
    assert disk.holds(wal)
    assert on_disk.machine.sync() == index
    assert on_disk.rows("SELECT id, length(a) FROM t") == content
