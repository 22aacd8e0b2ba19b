"""The longest pause of writers during a migration on three nodes, with Django's schema editor and with ours.

``python -m benchmarks.migrations [--rows 1000000]``
"""

from __future__ import annotations

import argparse
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from rich.console import Console
from rich.table import Table

from tests.process.cluster import Cluster, ClusterNode
from tests.process.migrating import Store, prices
from tests.support import setups
from tests.support.printing import Printing

SETUP = setups.BACK_TO_BARE | setups.SQLITE  # the PostgreSQL setup needs our schema editor
TIMEOUT_SECONDS = 3600.0
CHANGES = {
    "a new column with db_default": 'migrations.AddField("price", "tax", models.IntegerField(db_default=19))',
    "a changed max_length": 'migrations.AlterField("price", "name", models.CharField(max_length=40, null=True))',
    "null=False": 'migrations.AlterField("price", "name", models.CharField(max_length=40, default=""))',
}
DJANGOS_EDITOR = """
from django.db import connections
from django.db.backends.sqlite3.schema import DatabaseSchemaEditor
own = connections["default"]
own.schema_editor = lambda **options: DatabaseSchemaEditor(own, **options)
"""


def main() -> None:
    """Print the pauses side by side."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=1_000_000, help="rows of the table")
    rows = parser.parse_args().rows
    before, after = pauses(rows, DJANGOS_EDITOR), pauses(rows, "")
    table = Table("change", "rebuilt", "in place", "ratio", title=f"Longest write in seconds, {rows:,} rows")
    for name, old, new in zip(CHANGES, before, after, strict=True):
        table.add_row(name, f"{old:.3f}", f"{new:.3f}", f"{old / new:.1f}")
    Console(width=100).print(table)


def pauses(rows: int, code: str) -> list[float]:
    """Return the longest write during each change. ``code`` is put into each migration."""
    with tempfile.TemporaryDirectory(prefix="migrations-") as folder:
        project = Store(Path(folder))
        project.deadline = TIMEOUT_SECONDS
        cluster = Cluster(Path(folder, "cluster"), timeout=TIMEOUT_SECONDS / 6, election_timeout=3, **SETUP)
        try:
            cluster.start(migrate=False)
            project.add(f'migrations.RunSQL("{prices(rows)}")')
            project.on(cluster[0]).manage("migrate")
            found = []
            for operation in CHANGES.values():
                cluster.converge(TIMEOUT_SECONDS)
                project.add(operation, code)
                command = project.on(cluster[0]).start("migrate")
                with ThreadPoolExecutor() as pool:
                    found.append(max(pool.map(longest_write, cluster, [command] * 3)))
                command.finish()
            return found
        finally:
            cluster.destroy()


def longest_write(node: ClusterNode, command: Printing) -> float:
    """Insert a row every 10 ms until the command has ended, and return the seconds of the slowest insert."""
    longest = 0.0
    while command.running:
        began = time.monotonic()
        node.call("sql", wait=TIMEOUT_SECONDS, query="INSERT INTO store_price (name, amount) VALUES ('new', 1)")
        longest = max(longest, time.monotonic() - began)
        time.sleep(0.01)
    return longest


if __name__ == "__main__":
    main()
