"""An overlay has the content of the database, wherever its pages are, and keeps its own writes to itself."""

from __future__ import annotations

import random
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from django_raftsqlite.core.sqlite.file.overlay import open_overlay
from tests.support.seeds import choose_seed

# The writer is another process, since an overlay's process must have no other connection to the file.
WRITER = """
import sys, apsw
connection = apsw.Connection(sys.argv[1])
connection.execute(f"PRAGMA page_size={sys.argv[2]}; PRAGMA journal_mode=wal; PRAGMA synchronous=off").fetchall()
connection.wal_autocheckpoint(0)
for line in sys.stdin:
    connection.execute(line).fetchall()
    print(connection.execute("SELECT count(*), total(id * length(x)) FROM t").fetchall(), flush=True)
"""
CONTENT = "SELECT count(*), total(id * length(x)) FROM t"


@pytest.mark.slow
@pytest.mark.parametrize(("page_size", "most"), [(512, 3000), (65536, 100)])
def test_an_overlay_keeps_its_state_while_the_file_is_written_and_checkpointed(
    tmp_path: Path, page_size: int, most: int
) -> None:
    chance, path = random.Random(choose_seed()), tmp_path / "db"
    command = [sys.executable, "-c", WRITER, str(path), str(page_size)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as writer:

        def write(sql: str) -> str:
            print(sql, file=writer.stdin, flush=True)
            return writer.stdout.readline().strip()

        def change() -> str:
            numbers = f"WITH c(n) AS (VALUES(1) UNION ALL SELECT n + 1 FROM c LIMIT {chance.randrange(most)})"
            insert = f"{numbers} REPLACE INTO t SELECT n * {chance.randint(1, 3)}, zeroblob(n % 900) FROM c"
            others = ["DELETE FROM t WHERE id % 3", "PRAGMA wal_checkpoint", "PRAGMA wal_checkpoint(TRUNCATE)"]
            return write(chance.choice([*[insert] * 6, *others]))

        with closing(writer.stdin):
            expected = write("CREATE TABLE t(id INTEGER PRIMARY KEY, x)")
            for _ in range(15):
                with open_overlay(path, ()) as overlay:
                    later = [change() for _ in range(3)][-1]
                    assert str(overlay.execute(CONTENT).fetchall()) == expected
                    overlay.pragma("cache_size", 10)
                    overlay.execute("DELETE FROM t; INSERT INTO t VALUES(2, zeroblob(1000000))")
                    assert overlay.execute(CONTENT).fetchall() == [(1, 2e6)]
                    assert overlay.pragma("integrity_check") == "ok"
                expected = write("SELECT 1")
                assert expected == later
