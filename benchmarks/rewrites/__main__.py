"""The memory of a node while a whole table is rewritten by one statement.

``python -m benchmarks.rewrites [--mebibytes 100 1024] [--row 5000]``
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from rich.console import Console
from rich.table import Table

from django_raftsqlite import dbapi
from django_raftsqlite.core.node.registry import close_nodes

from ..common.machine import resident

MB = 1024 * 1024
TIMEOUT_SECONDS = 3600.0
STATEMENTS = ("UPDATE t SET done = done + 1", "DELETE FROM t")


def main() -> None:
    """Each statement in a process of its own, which hosts the node: its peak is the statement's."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mebibytes", type=int, nargs="+", default=[100, 1024], help="sizes of the table")
    parser.add_argument("--row", type=int, default=5000, help="bytes of each row")
    parser.add_argument("--run", nargs=2, metavar=("FILE", "SQL"), help=argparse.SUPPRESS)
    parser.add_argument("--atomic", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.run is not None:
        run(Path(options.run[0]), options.run[1], atomic=options.atomic)
        return
    table = Table(title="Resident memory of a node, MB", title_justify="left")
    for header in ("table", "statement", "", "before", "peak", "seconds"):
        table.add_column(header, justify="left" if header in {"statement", ""} else "right")
    for mebibytes in options.mebibytes:
        for atomic in (False, True):
            with tempfile.TemporaryDirectory(prefix="rewrites-") as folder:
                file = Path(folder) / "db.sqlite3"
                fill(file, mebibytes * MB // options.row, options.row)
                for sql in STATEMENTS:
                    before, peak, seconds = in_a_process(file, sql, atomic=atomic)
                    way = "in atomic()" if atomic else "in autocommit"
                    table.add_row(f"{mebibytes} MB", sql, way, f"{before:.0f}", f"{peak:.0f}", f"{seconds:.1f}")
    Console(width=100).print(table)


def fill(file: Path, rows: int, size: int) -> None:
    """Make the table, a part at a time."""
    connection = dbapi.connect(file, timeout=TIMEOUT_SECONDS)
    connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, done INTEGER NOT NULL, b BLOB)")
    for begun in range(0, rows, 10_000):
        connection.execute(
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?)"
            " INSERT INTO t (done, b) SELECT 0, zeroblob(?) FROM n",
            (min(rows - begun, 10_000), size),
        )
    connection.close()
    close_nodes()  # so that another process hosts it


def in_a_process(file: Path, sql: str, *, atomic: bool) -> list[float]:
    """What :func:`run` prints."""
    command = [sys.executable, "-m", "benchmarks.rewrites", "--run", str(file), sql, *["--atomic"] * atomic]
    printed = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout
    return [float(figure) for figure in printed.split()]


def run(file: Path, sql: str, *, atomic: bool) -> None:
    """Run the statement; print the memory of this process before it, its peak, and the seconds that it took."""
    connection = dbapi.connect(file, timeout=TIMEOUT_SECONDS)
    connection.execute("UPDATE t SET done = done WHERE id = 1")
    before, began = resident("VmRSS"), time.monotonic()
    if atomic:
        connection.execute("BEGIN")
    connection.execute(sql)
    connection.commit()
    seconds = time.monotonic() - began
    print(before, resident("VmHWM"), seconds)
    connection.close()


if __name__ == "__main__":
    main()
