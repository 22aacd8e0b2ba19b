"""The database that holds the files: this machine's node, or memory in tests that do not list the alias."""

from __future__ import annotations

import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import apsw
from django.core.exceptions import ImproperlyConfigured
from django.db import OperationalError, connections

from ..backend.configuration import configure
from ..backend.consistency import AliasUsage
from ..backend.gateway import NEWEST, Registry, from_reader, gateway, is_standalone_beside_cluster, memory_database
from ..backend.gateway.batches import Asked, require_results
from ..backend.gateway.connections import django_errors, has_node, in_tests
from ..core.common.clock import monotonic

COPIES = 4
"""How many times a node writes each byte: to its log, to a temporary file, to the WAL and to the database."""
REPORT_SECONDS = 0.5
"""The seconds for which the members' reports of their free space are reused."""


class NoRoom(OperationalError):
    """A member's disk is too full for the file. Nothing of the file was kept.

    Each reachable member needs ``reserve_bytes`` plus four times the upload. Half of the reserve suffices if the
    upload fits into the space of removed files.
    """


class _Disk(NamedTuple):
    """A member's free bytes, and the bytes that were committed since it measured them."""

    free: int
    pending: int


class NodeDatabase:
    """Reads and writes on this machine's node, outside of any Django connection and its transaction.

    Any thread may use it. The methods raise the exceptions of ``django.db``.
    """

    next_sweep = 0.0
    """The monotonic time at which this process next looks for expired files."""

    def __init__(self, alias: str) -> None:
        self._alias = alias
        with django_errors:
            self._node = gateway(alias)
        self._usage = AliasUsage(alias, configure(alias, connections.settings[alias]).reads, self._node.config)
        self._reports: tuple[float, dict[str, _Disk]] = (0.0, {})
        self._admitted = 0
        self._is_apart = not in_tests() and is_standalone_beside_cluster(alias)

    @property
    def closed(self) -> bool:
        return self._node.closed

    def require_shared(self) -> None:
        """Raise ImproperlyConfigured if each machine of the site has its own files."""
        if self._is_apart:
            raise ImproperlyConfigured(
                f"STORAGES: the database {self._alias!r} is standalone, so each machine of the cluster would have "
                "its own uploads. On each, run `manage.py raft files export DIR`, and move the database's file "
                'and .raft directory away. Then set its OPTIONS to {"follows": "default", "port_offset": 200}, and '
                "run `manage.py raft files import DIR` on each."
            )

    def rows(self, sql: str, values: tuple[Any, ...]) -> list[Any]:
        with django_errors:
            return self._node.rows(sql, values)

    @contextmanager
    def reading(self) -> Iterator[apsw.Connection]:
        """Lend a connection whose reads all see one state."""
        with django_errors, self._node.reading() as reader:
            yield reader

    def write(self, statements: Sequence[Asked]) -> int:
        """Commit all statements or none, and return how many rows the last one changed."""
        self._usage.wrote()
        with django_errors:
            return require_results(self._node.batches.execute(statements))[-1].rowcount

    def temporary_folder(self) -> Path:
        """Return a folder with room for temporary files."""
        return self._node.file.temporary_folder()

    def catch_up(self) -> None:
        """Wait until this node has everything that is committed."""
        with django_errors:
            self._node.read_barrier(timeout=self._node.config.timeout)

    def honor_read_level(self) -> None:
        """Wait until this node is as fresh as the caller's read level requires."""
        with django_errors:
            if self._usage.level() == "current":
                self._node.await_current(timeout=self._node.config.timeout)
            else:
                self._node.catch_up(self._usage.freshness(), self._node.config.timeout)

    def may_lag(self) -> bool:
        """Return whether the caller's read level can miss a file that was saved."""
        return self._usage.level() not in NEWEST

    def require_room(self, name: str, size: int, reserve: int, *, chunk: int) -> None:
        """Raise NoRoom unless every reachable member keeps ``reserve`` bytes free after it has taken ``size`` bytes.

        The caller is about to write ``chunk`` of those bytes. A file that fits into the database's free pages needs
        only half of the reserve, so that deleting files makes room although the disk gets nothing back.
        """
        ((reusable,),) = self.rows(
            "SELECT freelist_count * page_size FROM pragma_freelist_count, pragma_page_size", ()
        )
        for address, (free, pending) in self._disks().items():
            growth = size + pending + self._admitted - reusable
            needed = reserve + COPIES * growth if growth > 0 else reserve // 2
            if free < needed:
                raise NoRoom(
                    f"{name!r} was not saved: member {address} of the database {self._alias!r} has "
                    f"{max(free, 0) >> 20} MiB free and needs {needed >> 20} MiB, because the reserve is "
                    f'{reserve >> 20} MiB ("reserve_bytes" in STORAGES). Free some space on its disk, or enlarge '
                    "the disk."
                )
        self._admitted += chunk

    def _disks(self) -> dict[str, _Disk]:
        """Return the reachable members' disks, as they will be once each database is as large as the largest."""
        until, disks = self._reports
        if monotonic() >= until:
            with django_errors:
                members = self._node.status()["members"]
            spaces = {member["address"]: member["space"] for member in members if member["reachable"]}
            largest = max((space.get("database", 0) for space in spaces.values()), default=0)
            disks = {
                address: _Disk(space["free"] - (largest - space.get("database", 0)), space.get("pending", 0))
                for address, space in spaces.items()
                if "free" in space
            }
            self._reports = (monotonic() + REPORT_SECONDS, disks)
            self._admitted = 0
        return disks


class MemoryDatabase:
    """NodeDatabase's methods on a database in memory. Any thread may use it; ``_lock`` guards the connection."""

    closed = False
    next_sweep = 0.0

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._connection = memory_database(lambda: 0)

    def rows(self, sql: str, values: tuple[Any, ...]) -> list[Any]:
        with self.reading() as connection:
            return connection.execute(sql, values).fetchall()

    @contextmanager
    def reading(self) -> Iterator[apsw.Connection]:
        with self._lock, django_errors:
            try:
                yield self._connection
            except apsw.Error as error:
                raise from_reader(error) from error

    def write(self, statements: Sequence[Asked]) -> int:
        with self._lock:
            with self._connection:
                for statement in statements:
                    self.rows(*statement)
            return self._connection.changes()

    def temporary_folder(self) -> None:
        """Leave the folder for temporary files to Python."""

    def catch_up(self) -> None:
        """Do nothing, since there is no other copy."""

    honor_read_level = require_shared = catch_up

    def may_lag(self) -> bool:
        return False

    def require_room(self, name: str, size: int, reserve: int, *, chunk: int) -> None:
        """Do nothing, since there is no disk."""


Database = NodeDatabase | MemoryDatabase


def database_of(alias: str) -> Database:
    """Return this process's access to the database with this alias. Raises ImproperlyConfigured."""
    return _databases.get(alias)


def _open(alias: str, in_memory: bool) -> Database:
    check_alias(alias)
    return MemoryDatabase() if in_memory else NodeDatabase(alias)


def check_alias(alias: str) -> None:
    """Raise ImproperlyConfigured unless the alias uses this backend."""
    if alias not in connections.settings or not has_node(connections[alias]):
        raise ImproperlyConfigured(
            f"STORAGES: GroupStorage needs the django_raftsqlite database {alias!r}. Add "
            f'DATABASES["{alias}"] = {{"ENGINE": "django_raftsqlite", "OPTIONS": {{"follows": "default"}}}}.'
        )


_databases: Registry[Database] = Registry(_open, lambda database: database.closed, disown=lambda _: None)
