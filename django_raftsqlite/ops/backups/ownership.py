"""Determines which database owns a backup. Several databases, even copies of one, may share a place.

A database knows the ids of its own backups, which are in its log (:meth:`~..node.api.Backend.claim_backup`). So all
members agree, restores change nothing, and a copy of a node's folder that runs elsewhere does not know the backups
that the original takes later. The owner of a backup from before such records existed is never certain.

A database that replaces a lost one also records the *source* of its content. It may restore the source's backups, but
never removes them, since the source may be a production site that is still running.
"""

from __future__ import annotations

import enum
import os
from collections.abc import Iterable, Mapping
from contextlib import closing
from dataclasses import dataclass, field
from itertools import takewhile
from typing import NamedTuple

from ...core.node.api import NodeConfig
from ...core.node.registry import open_node
from ...core.sqlite.determinism.connections import open_for_inspection
from ...core.sqlite.tables import (
    LAST_ABORT,
    NO_LINEAGE,
    PREFIX,
    load_archive,
    load_backups,
    load_database,
    load_left,
    load_number,
    load_state,
)
from .manifest import Manifest

_SOURCE = b"source".hex()
"""The prefix of the id by which a database records its source.

The record has the form of a backup's id, which every release can store. Its 16 bytes are these six, two that number
the database's sources, and the eight of the source's :attr:`~.manifest.Manifest.origin`.
"""


class Left(NamedTuple):
    """Where a database has left an archive to a copy of itself.

    The archive's entries up to the log index ``last`` are the database's own, and later ones are the copy's. The
    database continues in the archive ``next`` (hexadecimal).
    """

    last: int
    next: str


def last_of(archive: str, left: Mapping[str, Left]) -> str:
    """Return the archive in which a log that begins in ``archive`` continues now."""
    while archive in left:
        archive = left[archive].next
    return archive


class OwnerDescription(enum.Enum):
    """The owner of a backup, in words."""

    OWN = "this database"
    COPY = "a copy of this database"
    OTHER = "another database"
    UNKNOWN = "not known"


@dataclass(frozen=True, slots=True)
class Owner:
    """The records that the database ``alias`` has of its backups. All ids and names of archives are hexadecimal.

    - ``database`` is the database's id, as its manifests have it.
    - ``backups`` has the ids of its backups, and the records of its sources.
    - ``archive`` names the current archive of its log.
    - ``empty`` means that it has no tables except the package's own.
    - ``left`` has the archives that it has left to a copy of itself, by name.
    - ``restored`` means that its content came from a file, by a restore or a load.
    - ``without_aborts`` has the log indexes that this machine has applied since the last abort.
    """

    alias: str
    database: str | None = None
    backups: frozenset[str] = frozenset()
    archive: str | None = None
    empty: bool = True
    left: Mapping[str, Left] = field(default_factory=dict)
    restored: bool = False
    without_aborts: range = range(0)

    @property
    def sources(self) -> list[str]:
        """The origins of the other databases that this one was restored from. The last one counts."""
        return [name[-16:] for name in sorted(self.backups) if name.startswith(_SOURCE)]

    def is_source(self, manifest: Manifest) -> bool:
        """Return whether that is a backup of the database that this one replaces."""
        return self.sources[-1:] == [manifest.origin] and self.whose(manifest) is not OwnerDescription.OWN

    def whose(self, manifest: Manifest) -> OwnerDescription:
        """Return the owner of a backup."""
        if manifest.identity in self.backups:
            return OwnerDescription.OWN
        if manifest.database is None:
            return OwnerDescription.UNKNOWN
        return OwnerDescription.COPY if manifest.database == self.database else OwnerDescription.OTHER

    def removable(self, manifests: Iterable[Manifest]) -> list[Manifest]:
        """Return the backups that belong to this database alone.

        If a copy of the database keeps backups in the same place, both may need the backups from before the copy was
        made. So backups with a lower log index than all of the copy's are left out.
        """
        manifests = self._oldest_first(manifests)
        copies = [each.index for each in manifests if self.whose(each) is OwnerDescription.COPY]
        parted = min(copies, default=0)
        return [each for each in manifests if self.whose(each) is OwnerDescription.OWN and each.index >= parted]

    def restorable(self, manifests: Iterable[Manifest]) -> list[Manifest]:
        """Return the backups to choose from when the user names none: this database's, or none if that is unclear.

        The source's backups count, up to this database's first. An empty database may be the replacement of a lost
        one: without other backups, those of the only other database with the same alias count. Backups of unknown
        origin count if they can be this database's.
        """
        manifests = self._oldest_first(manifests)
        found = self._own_and_inherited(manifests)
        same = [each for each in manifests if each.alias == self.alias]
        if not found and self.empty:
            others = {each for each in same if each.database is not None}
            if len({each.database for each in others}) > 1:
                return []
            found = others
        old = [each for each in same if self.whose(each) is OwnerDescription.UNKNOWN]
        found |= self._in_same_archives(old, found)
        if found:
            return [each for each in manifests if each in found]
        return old if _may_share_database(old) else []

    def _oldest_first(self, manifests: Iterable[Manifest]) -> list[Manifest]:
        """Put the backups of former logs before those of the current one, whatever the clocks said."""
        logs = {each: each.archive and last_of(each.archive, self.left) for each in manifests}
        earlier = list(takewhile(lambda each: logs[each] is None or logs[each] != self.archive, logs))
        return earlier + sorted(list(logs)[len(earlier) :], key=lambda each: logs[each] in {None, self.archive})

    def _own_and_inherited(self, manifests: list[Manifest]) -> set[Manifest]:
        """Return this database's backups, and those that its source took before the first of them."""
        own = {each for each in manifests if self.whose(each) is OwnerDescription.OWN}
        first = min((each.moment for each in own), default=None)
        return own | {each for each in manifests if self.is_source(each) and (first is None or each.moment < first)}

    def _in_same_archives(self, old: list[Manifest], found: set[Manifest]) -> set[Manifest]:
        """Return those of the ``old`` backups that share an archive with this database, or with one of ``found``."""
        archives = {self.archive, *self.left, *(each.archive for each in found)} - {None}
        return {each for each in old if each.archive in archives}


def _may_share_database(manifests: list[Manifest]) -> bool:
    """Return whether backups, sorted by time, can belong to one database, whose log index only grows."""
    indexes = [each.index for each in manifests]
    return indexes == sorted(indexes)


def record_source(config: NodeConfig, owner: Owner, manifest: Manifest, timeout: float) -> None:
    """Record that the database replaces the one that took this backup. Raises the node's errors."""
    if owner.is_source(manifest):
        return
    node = open_node(config)
    # A database's first recorded id becomes the id of the database. A random one is recorded first, so that two
    # replacements of the same source get different ids.
    if owner.database is None:
        node.claim_backup(os.urandom(16), timeout=timeout)
    node.claim_backup(bytes.fromhex(f"{_SOURCE}{len(owner.sources):04x}{manifest.origin}"), timeout=timeout)


def owner_of(config: NodeConfig, alias: str) -> Owner:
    """Read the Owner from the node's file, whether a process hosts the node or not. Raises apsw.Error."""
    if not config.name.exists():
        return Owner(alias)
    with closing(open_for_inspection(config.name)) as connection:
        tables = {name for (name,) in connection.execute("SELECT name FROM sqlite_schema WHERE type = 'table'")}
        empty = all(str(name).startswith((PREFIX, "sqlite_")) for name in tables)
        if "_raftsqlite_meta" not in tables:
            return Owner(alias, empty=empty)
        state = load_state(connection)  # before the last abort, which a running node may change
        database = load_database(connection)
        archive = load_archive(connection)
        return Owner(
            alias,
            None if database is None else database.hex(),
            frozenset(name.hex() for name in load_backups(connection)),
            None if archive is None else archive.name.hex(),
            empty,
            {name.hex(): Left(last, following.hex()) for name, (last, following) in load_left(connection).items()},
            state.lineage != NO_LINEAGE,
            range(load_number(connection, LAST_ABORT) + 1, state.applied_index + 1),
        )
