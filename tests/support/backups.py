"""For tests of backups: a manifest, an archive's content, and ``manage.py raft`` on a node in this process."""

from __future__ import annotations

import io
from collections.abc import Iterator
from dataclasses import replace
from unittest.mock import patch

from django_raftsqlite.core.common.encryption import NO_KEY, KeyFile
from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.log.archive_segments import LogEntry, SegmentName
from django_raftsqlite.management.commands import raft
from django_raftsqlite.ops.backups import planner
from django_raftsqlite.ops.backups.archived_log import SegmentReader
from django_raftsqlite.ops.backups.catalogue import read_catalogue
from django_raftsqlite.ops.backups.manifest import Manifest
from django_raftsqlite.ops.backups.places import Place
from django_raftsqlite.ops.backups.point_in_time import Aborts, read_aborts, read_entries

MANIFEST = Manifest(
    file="default-20261120T140300Z-7-aaaa.sqlite3",
    alias="default",
    time="2026-11-20T14:03:00+00:00",
    index=7,
    term=1,
    lineage="00" * 16,
    version=3,
    digest="11" * 32,
    archive=None,
    size=4,
    sha256="88d4266fd4e6338d13b845fcf289579d209c897823b9217da3e161936f031589",  # of b"abcd"
    database_size=4,
    database_sha256="88d4266fd4e6338d13b845fcf289579d209c897823b9217da3e161936f031589",
    compression=None,
    node="localhost",
    package="0",
    sqlite="3",
)


def command(config: NodeConfig, *arguments: str) -> str:
    """Run a sub-command; what it printed."""
    out = io.StringIO()
    options = raft.Command().create_parser("manage.py", "raft").parse_args(arguments)
    with patch("django_raftsqlite.management.context.Context.config", config):
        raft.Command(stdout=out, no_color=True).handle(**vars(options))
    return out.getvalue()


class ArchivedLog:
    """One archive as a restore sees it. Each call lists it again."""

    def __init__(self, place: Place, archive: str, key: KeyFile = NO_KEY) -> None:
        self._place = place
        self._archive = archive
        self._reader = SegmentReader(place, key)

    def _history(self, first: int = 1) -> planner.History:
        """Return the history of a database that has a backup from just before an index."""
        catalogue = read_catalogue(self._place, self._place, files=()).knowing(self._reader.problems)
        return planner.History(catalogue, [replace(MANIFEST, archive=self._archive, index=first - 1)])

    def segments(self) -> list[SegmentName]:
        return [piece.segment.name for piece in self._history().log(self._archive).pieces]

    def entries(self, first: int) -> Iterator[LogEntry]:
        """Yield the entries from ``first`` on. Raises UnreachableTarget at a gap."""
        self.aborts(first)  # which finds the unusable segments
        history = self._history(first)
        ((_, last),) = planner.restorable(history)
        chosen = planner.plan(history, planner.Target(last))
        yield from (entry for entry, _ in read_entries(chosen.log, chosen.steps, self._reader))
        planner.plan(history, planner.NEWEST)

    def clocks(self, first: int) -> Iterator[tuple[int, int]]:
        return planner.clocks(self._history().log(self._archive), first, self._reader.summary)

    def aborts(self, first: int) -> Aborts:
        return read_aborts(self._history().log(self._archive).between(first), self._reader)
