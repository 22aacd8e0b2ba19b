"""The memory of a process that takes a backup into an object store, and of one that restores it.

``python -m benchmarks.backups [--mebibytes 200 2048] [--store s3 google azure] [--no-sidecar]``
"""

from __future__ import annotations

import argparse
import multiprocessing
import sqlite3
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.table import Table

from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.registry import close_nodes, open_node
from tests.support.object_stores import STORES, Settings

from ..common.machine import resident

Figures = tuple[float, float, float]
"""Resident memory in MB before, at its peak, and the seconds that it took."""


def main() -> None:
    """Run each in a process of its own, beside those of the node and of the store."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mebibytes", type=int, nargs="+", default=[200, 2048], help="sizes of the database")
    parser.add_argument("--store", nargs="+", choices=STORES, default=["s3"], help="azure needs `make storages`")
    parser.add_argument("--no-sidecar", action="store_true", help="the commands host the node themselves")
    options = parser.parse_args()
    table = Table(title="Resident memory of the process, MB", title_justify="left")
    for header in ("store", "database", "", "before", "peak", "seconds"):
        table.add_column(header, justify="left" if header in {"store", ""} else "right")
    for store in options.store:
        for mebibytes in options.mebibytes:
            for what, (before, peak, seconds) in measure(store, mebibytes, not options.no_sidecar).items():
                table.add_row(store, f"{mebibytes} MB", what, f"{before:.0f}", f"{peak:.0f}", f"{seconds:.0f}")
    Console(width=100).print(table)


def measure(store: str, mebibytes: int, sidecar: bool) -> dict[str, Figures]:
    """What a backup and its restore take."""
    with tempfile.TemporaryDirectory(prefix="backups-") as folder, STORES[store]() as make:
        file, settings = Path(folder) / "db.sqlite3", make("backups")
        fill(file, mebibytes)
        with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as node:
            if sidecar:
                node.submit(_open_node, file).result()
            before, began = node.submit(resident, "VmRSS").result(), time.monotonic()
            found = {each.__name__: in_a_process(each, file, settings) for each in (backup, restore)}
            if sidecar:
                found["node"] = before, node.submit(resident, "VmHWM").result(), time.monotonic() - began
                node.submit(close_nodes).result()
        return found


def fill(file: Path, mebibytes: int) -> None:
    """Make a SQLite file, which the first node takes over."""
    with closing(sqlite3.connect(file)) as connection:
        connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, b BLOB)")
        rows = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?)"
        connection.execute(f"{rows} INSERT INTO t (b) SELECT randomblob(1048576) FROM n", (mebibytes,))
        connection.commit()


def in_a_process(function: Callable[..., Any], *arguments: Any) -> Any:
    """Call it in a new one."""
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        return pool.submit(function, *arguments).result()


def backup(file: Path, settings: Settings) -> Figures:
    """Take one."""
    from django_raftsqlite.ops.backups.taking import take_backup

    config, place = _open(file, settings)
    return _measured(lambda: take_backup("default", config, place))


def restore(file: Path, settings: Settings) -> Figures:
    """Put the newest one back."""
    from django_raftsqlite.core.common.progress import SILENT
    from django_raftsqlite.ops.backups.keeping import find_backups
    from django_raftsqlite.ops.backups.restoring import fetch_backup, from_fetched

    config, place = _open(file, settings)

    def put() -> None:
        manifest = find_backups(place)[-1].manifest
        assert manifest is not None
        with from_fetched(config, lambda path: fetch_backup(place, manifest, SILENT, path)) as (ready, _):
            ready.restore()

    return _measured(put)


def _open(file: Path, settings: Settings) -> tuple[NodeConfig, Any]:
    """Return a group of one, and the place of its backups."""
    from django.core.files.storage import storages

    from django_raftsqlite.ops.backups.places import StoragePlace

    return _open_node(file), StoragePlace(storages.create_storage(settings), "raftsqlite/default", "the store")


def _open_node(file: Path) -> NodeConfig:
    """Host the node, or attach to it."""
    import django
    from django.conf import settings as project

    project.configure(SECRET_KEY="x" * 50, USE_TZ=True)
    django.setup()
    config = NodeConfig(name=file, address="localhost", peers=("localhost",), timeout=600.0)
    open_node(config).status()
    return config


def _measured(function: Callable[[], object]) -> Figures:
    before, began = resident("VmRSS"), time.monotonic()
    function()
    seconds = time.monotonic() - began
    close_nodes()
    return before, resident("VmHWM"), seconds
