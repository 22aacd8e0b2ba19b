"""A real standalone node that archives into the bucket, and the model of its past."""

from __future__ import annotations

import io
import json
import re
import sqlite3
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import patch

from django.core.management.base import CommandError

from django_raftsqlite.core.common.encryption import NO_KEY, KeyFile
from django_raftsqlite.core.node.api import ArchiveConfig, NodeConfig
from django_raftsqlite.core.node.registry import close_node, open_node
from django_raftsqlite.core.sqlite.entry import Statement
from django_raftsqlite.management.commands import raft
from django_raftsqlite.ops.backups.places import OpenStorage

from .bucket import PREFIX, Bucket

DEADLINE_SECONDS = 30.0
ROWS = "SELECT x FROM t ORDER BY rowid"
SEGMENT = re.compile(rf"{PREFIX}log/(\w+)/\w+/(\d+)-(\d+)-\w+\.entries\.gz")

Rows = tuple[str, ...]


class Broken(AssertionError):
    """A rule does not hold."""

    def __init__(self, rule: str, details: object) -> None:
        super().__init__(f"{rule}: {details}")
        self.rule = rule


def require(condition: object, rule: str, details: object = "") -> None:
    if not condition:
        raise Broken(rule, details)


class WallClock:
    """The time of the site that acts, in whole seconds. It stands still during a step."""

    now = 0

    def time_ns(self) -> int:
        return self.now * 10**9

    def __getattr__(self, name: str) -> Any:
        return getattr(time, name)


CLOCK = WallClock()


class _Dates(datetime):
    @classmethod
    def now(cls, tz: Any = None) -> Any:
        return datetime.fromtimestamp(CLOCK.now, UTC)


@contextmanager
def quick_nodes() -> Iterator[None]:
    """Give the nodes the model's wall clock, and let them wait less."""
    changes = {
        "core.node.cluster.leader": {"time": CLOCK},
        "ops.backups.taking": {"datetime": _Dates},
        "ops.backups.archived_log": {"POLL_SECONDS": 0.002, "UPLOAD_SECONDS": 0.02},
        "core.node.host": {"TICK_SECONDS": 0.003, "IDLE_TICK_SECONDS": 0.02},
        "core.node.log.archive": {"MAX_RETRY_SECONDS": 0.02},
        "core.node.log.compaction": {"CHECK_INTERVAL_SECONDS": 0.002},
        "core.node.telemetry.measures": {"DISK_CHECK_INTERVAL_SECONDS": 0.002},
    }
    with ExitStack() as stack:
        for module, values in changes.items():
            stack.enter_context(patch.multiple(import_module(f"django_raftsqlite.{module}"), **values))
        yield


@cache
def _parser() -> Any:
    return raft.Command().create_parser("manage.py", "raft")


class Answer(NamedTuple):
    worked: bool
    text: str


class Moment(NamedTuple):
    """The ``rows`` after the ``index`` of an ``archive``, and the site's ``clock`` then."""

    archive: str
    index: int
    clock: int
    rows: Rows


class Backup(NamedTuple):
    path: str
    moment: Moment
    key: str | None


@dataclass
class Site:
    """A site. ``edits`` has the archive and the last index before each change that its log lacks."""

    name: str
    folder: Path
    bucket: Bucket
    key: Path | None
    offset: int = 0
    had_wrong_clock: bool = False
    rows: Rows = ()
    moments: list[Moment] = field(default_factory=list)
    backups: list[Backup] = field(default_factory=list)
    edits: list[tuple[str, int]] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.folder.mkdir()
        self.config = NodeConfig(
            self.folder / "db.sqlite3",
            "localhost",
            ("localhost",),
            durable=False,
            log_entries=30,
            archive=ArchiveConfig(OpenStorage("backups", "default"), 0.001, 10**6),
            backup_key=KeyFile(self.key) if self.key else NO_KEY,
        )

    def move(self, folder: Path) -> None:
        self.folder = folder
        self.config = replace(self.config, name=folder / "db.sqlite3")

    def stop(self) -> None:
        close_node(self.config.name)

    def status(self) -> Any:
        return open_node(self.config).status()

    def raft(self, *arguments: object) -> Answer:
        said = io.StringIO()
        options = _parser().parse_args([str(each) for each in arguments])
        try:
            with patch("django_raftsqlite.management.context.Context.config", self.config):
                raft.Command(stdout=said, stderr=said, no_color=True).handle(**vars(options))
        except CommandError as error:
            return Answer(False, f"{said.getvalue()}{error}")
        return Answer(True, said.getvalue())

    def execute(self, sql: str, *parameters: object) -> None:
        statement = Statement(sql, parameters, CLOCK.now * 1000, 1)
        open_node(self.config).submit(statement, {}, solo=False, timeout=DEADLINE_SECONDS)

    def live_rows(self, query: str = ROWS) -> Rows:
        readers = open_node(self.config).readers
        reader = readers.acquire()
        try:
            return tuple(x for (x,) in reader.execute(query))
        finally:
            readers.release(reader)

    def settle(self, *, despite_problems: bool = False) -> Any:
        """Wait until all is archived, or the status says why not. Return the status."""
        deadline = time.monotonic() + DEADLINE_SECONDS
        while True:
            status = self.status()
            archive = status["archive"]
            is_done = (archive["index"] or 0) >= status["commit_index"] == status["applied_index"]
            if archive["name"] and (is_done or (archive["problem"] and not despite_problems)):
                return status
            require(time.monotonic() < deadline, "a bad file stops no upload", status)
            time.sleep(0.001)

    def outgrow_the_log(self) -> None:
        """Write until the node's log has lost all that is archived now, so that nothing could upload it again."""
        archived = self.settle()["archive"]["index"]
        for _ in range(2 * self.config.log_entries):
            self.execute("DELETE FROM t WHERE x IS NULL")
        deadline = time.monotonic() + DEADLINE_SECONDS
        while self.settle()["log"]["first_index"] <= archived:
            assert time.monotonic() < deadline, f"the log of {self.name} is not truncated"
            time.sleep(0.001)

    def note_moment(self) -> Moment:
        status = self.settle()
        moment = Moment(status["archive"]["name"], status["applied_index"], CLOCK.now, self.rows)
        if not self.moments or self.moments[-1][:2] != moment[:2]:
            self.moments.append(moment)
        return moment

    def note_backup(self, manifest_path: str) -> None:
        manifest = json.loads(self.bucket.files[manifest_path])
        moment = Moment(manifest["archive"], manifest["index"], CLOCK.now, self.rows)
        self.backups.append(Backup(manifest_path.removesuffix(".json"), moment, manifest["key"]))

    @property
    def archive(self) -> str:
        return self.moments[-1].archive

    def kept_backups(self) -> list[Backup]:
        return [each for each in self.backups if each.path in self.bucket.files]

    def owns(self, path: str) -> bool:
        if found := SEGMENT.fullmatch(path):
            return any(each.archive == found[1] for each in self.moments)
        return any(path.removesuffix(".json") == each.path for each in self.backups)

    def reachable(self, archive: str, *, trusting: bool = False) -> set[int]:
        """Return the indexes that the stored files lead to. One who is ``trusting`` opens only manifests."""
        bucket = self.bucket
        is_there = bucket.exists if trusting else bucket.is_sound
        archived = set()
        for path in bucket.listed():
            if (found := SEGMENT.fullmatch(path)) and found[1] == archive and is_there(path):
                archived.update(range(int(found[2]), int(found[3]) + 1))
        reached = set()
        for path, moment, _ in self.backups:
            if moment.archive == archive and is_there(path) and bucket.is_sound(f"{path}.json"):
                index = moment.index
                reached.add(index)
                while index + 1 in archived and (archive, index) not in self.edits:
                    index += 1
                    reached.add(index)
        return reached

    def promised(self) -> set[int]:
        """Return the indexes of the current archive that the site says it can restore."""
        status = self.settle()["archive"]
        if "restorable" in status:
            spans = re.findall(r"log index (\d+) to (\d+)", self.raft("backups").text)
            return {index for first, last in spans for index in range(int(first), int(last) + 1)}
        # Releases before 0.11.0 promise all since the oldest backup, unless they report something.
        indexes = [each.moment.index for each in self.kept_backups() if each.moment.archive == self.archive]
        if status["gap"] or status["problem"] or not indexes:
            return set()
        return set(range(min(indexes), status["index"] + 1))


def rows_in(path: Path) -> Rows:
    with closing(sqlite3.connect(path)) as connection:
        return tuple(x for (x,) in connection.execute(ROWS))
