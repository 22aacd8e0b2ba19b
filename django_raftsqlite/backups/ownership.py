"""Whose backup is it? Several databases may keep theirs in one place, even copies of one database.

A database knows the ids of its own backups, which are in its log (:meth:`~..node.api.Backend.claim_backup`). So all
members agree, restores change nothing, and a copy of a node's folder that runs elsewhere does not know the backups
that the original takes later. The owner of a backup from before the group could do that is never certain.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from ..node.api import NodeConfig
from ..sqlite.connections import open_plainly
from ..sqlite.tables import NO_LINEAGE, PREFIX, load_archive, load_backups, load_database, load_left
from .manifest import Manifest


class Left(NamedTuple):
    """An archive that was left to a copy of the database: up to the log index ``last`` it is the database's own.

    The database continues in another archive (hexadecimal).
    """

    last: int
    next: str


class OwnerDescription(enum.Enum):
    """The owner of a backup, in words."""

    OWN = "this database"
    COPY = "a copy of this database"
    OTHER = "another database"
    UNKNOWN = "not known"


@dataclass(frozen=True, slots=True)
class Owner:
    """What the database ``alias`` knows about its backups.

    These are their ids, its own id in them, and the current archive of its log, all hexadecimal. ``left`` has the
    archives that it left to a copy of itself. ``empty`` means that it has no tables except the package's own.
    ``restored`` means that its content came from a file, by a restore or a load.
    """

    alias: str
    database: str | None = None
    backups: frozenset[str] = frozenset()
    archive: str | None = None
    empty: bool = True
    left: Mapping[str, Left] = field(default_factory=dict)
    restored: bool = False

    def whose(self, manifest: Manifest) -> OwnerDescription:
        """Return whose backup that is."""
        if manifest.identity in self.backups:
            return OwnerDescription.OWN
        if manifest.database is None:
            return OwnerDescription.UNKNOWN
        return OwnerDescription.COPY if manifest.database == self.database else OwnerDescription.OTHER

    def removable(self, manifests: Iterable[Manifest]) -> list[Manifest]:
        """Return the backups that belong to this database alone.

        If a copy of it keeps backups in the same place, those from before the copy was made may be the copy's, too.
        """
        manifests = list(manifests)
        copies = [each.index for each in manifests if self.whose(each) is OwnerDescription.COPY]
        parted = min(copies, default=0)
        return [each for each in manifests if self.whose(each) is OwnerDescription.OWN and each.index >= parted]

    def restorable(self, manifests: Iterable[Manifest]) -> list[Manifest]:
        """Return the backups to choose from when the user names none: this database's, or none if that is unclear.

        An empty database may be the replacement of a lost one. If it has no backups of its own, those of the only
        other database with the same alias count. Backups of unknown origin count if they can be this database's.
        """
        manifests = list(manifests)
        found = {each for each in manifests if self.whose(each) is OwnerDescription.OWN}
        same = [each for each in manifests if each.alias == self.alias]
        if not found and self.empty:
            others = {each for each in same if each.database is not None}
            if len({each.database for each in others}) > 1:
                return []
            found = others
        old = [each for each in same if self.whose(each) is OwnerDescription.UNKNOWN]
        archives = {self.archive, *self.left, *(each.archive for each in found)} - {None}
        found |= {each for each in old if each.archive in archives}
        if found:
            return [each for each in manifests if each in found]
        return old if _may_be_one(old) else []


def _may_be_one(manifests: list[Manifest]) -> bool:
    """Return whether these, in order of time, can be of one database: its log only grows."""
    indexes = [each.index for each in manifests]
    return indexes == sorted(indexes)


def owner_of(config: NodeConfig, alias: str) -> Owner:
    """Read this from the node's file, whether a process hosts the node or not. Raises apsw.Error."""
    if not config.name.exists():
        return Owner(alias)
    connection = open_plainly(config.name)
    try:
        tables = {name for (name,) in connection.execute("SELECT name FROM sqlite_schema WHERE type = 'table'")}
        empty = all(str(name).startswith((PREFIX, "sqlite_")) for name in tables)
        if "_raftsqlite_meta" not in tables:
            return Owner(alias, empty=empty)
        database, archive = load_database(connection), load_archive(connection)
        return Owner(
            alias,
            None if database is None else database.hex(),
            frozenset(name.hex() for name in load_backups(connection)),
            None if archive is None else archive.name.hex(),
            empty,
            {name.hex(): Left(last, following.hex()) for name, (last, following) in load_left(connection).items()},
            connection.execute("SELECT lineage FROM _raftsqlite_state").fetchall() != [(NO_LINEAGE,)],
        )
    finally:
        connection.close()
