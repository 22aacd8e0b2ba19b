"""The past states of one cluster: which backups count, and how a state is fetched from them and the archive."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import apsw
from django.core.management.base import CommandError
from django.db import DEFAULT_DB_ALIAS

from ...core.common.encryption import UnusableKey
from ...core.common.properties import cached_property
from ...core.common.wording import seconds
from ...core.node.log.archive_segments import ROOT, archives_in
from ...core.node.registry import hosted_status, open_node
from ...core.node.status_types import NodeStatus
from ...ops.backups.archived_log import End, upload_seconds
from ...ops.backups.keeping import DamagedBackup, Fault, Found, choose, doubtful_files, find_backups, is_named_by
from ...ops.backups.manifest import Manifest
from ...ops.backups.ownership import Owner, OwnerDescription, last_of
from ...ops.backups.places import Place, PlaceError
from ...ops.backups.planner import NEWEST, Target, UnreachableTarget, may_supersede
from ...ops.backups.point_in_time import Kept, replay
from ...ops.backups.restoring import TIMEOUT_SECONDS, fetch_backup
from ...ops.backups.taking import edits_in
from ...ops.backups.times import clock_of, time_of, written
from ..context import Context
from .backups import owner_for, progress_for
from .scope import archive_beside, key_for, source

ID_LENGTH = 8
"""How many digits of a backup's origin are shown for ``--from``."""


@dataclass(frozen=True, slots=True)
class State:
    """A state that was fetched: that after the log entry ``index``, from the backup ``base``.

    ``moment`` is the time that the state stands for, and ``what`` describes it.
    """

    base: Manifest
    index: int
    moment: datetime
    what: str


@dataclass(frozen=True)
class States:
    """The backups and the archive of a ``cluster`` in a ``place``. ``name`` is the backup that the user named."""

    cluster: Context
    place: Place
    name: str | None
    found: Sequence[Found]
    owner: Owner
    for_file: bool

    @classmethod
    def of(cls, cluster: Context, *, for_file: bool = False) -> States:
        """List a cluster's backups. ``for_file`` says that the state is written to a file, and not to the cluster.

        In that case a local database that has never used the place is ignored. So a developer can fetch the backups
        of production.
        """
        place, name = source(cluster)
        states = cls(cluster, place, name, find_backups(place), owner_for(cluster), for_file)
        if for_file and not states.owner.restorable(states.manifests) and not states.has_used_place():
            return replace(states, owner=Owner(cluster.alias))
        return states

    def has_used_place(self) -> bool:
        """Return whether the place has a file of the cluster's own, usable or not. Raises PlaceError."""
        is_archived = self.owner.archive in self.place.folders(ROOT)
        return is_archived or any(is_named_by(each.name, self.owner) for each in self.found)

    @cached_property
    def manifests(self) -> list[Manifest]:
        """All backups in the place, oldest first."""
        return [each.manifest for each in self.found if each.manifest is not None]

    @cached_property
    def picked(self) -> list[Manifest]:
        """The backups of the database that ``--from`` names, if it names one for this cluster."""
        wanted = tuple(self.cluster.options.get("origins") or ())
        picked = [each for each in self.alike if each.origin.startswith(wanted)]
        if len({each.origin for each in picked}) > 1:
            raise CommandError(f"--from names several databases for {self.cluster.alias}:{self.listing()}")
        return picked

    @property
    def alike(self) -> list[Manifest]:
        """The backups of all databases that have this cluster's alias."""
        return [each for each in self.manifests if each.alias == self.cluster.alias]

    @cached_property
    def backups(self) -> list[Manifest]:
        """The backups that count, oldest first. A backup that is named may be of any database."""
        if self.name is not None:
            return [choose(self.found, self.place, self.owner, self.name)]
        if self.picked:
            return self.picked
        counted = self.owner.restorable(self.manifests)
        # If the database's records name none of these backups, they are a guess. An unreadable manifest may then be
        # the only one of the right site, so no backup counts.
        is_guess = not any(self.is_own(each) or self.owner.is_source(each) for each in counted)
        return [] if is_guess and any(each.fault is Fault.UNREADABLE for each in self.doubtful) else counted

    @cached_property
    def doubtful(self) -> list[Found]:
        """The files that may be further backups of the database, but cannot be used."""
        return [] if self.name is not None else doubtful_files(self.found, self.owner)

    @property
    def is_backed_up(self) -> bool:
        """Whether the place has a backup that the cluster took itself."""
        return any(self.is_own(each) for each in self.manifests)

    def is_own(self, manifest: Manifest) -> bool:
        """Return whether the cluster took this backup itself."""
        here = manifest.database is None and manifest.archive is not None and manifest.archive == self.owner.archive
        return here or self.owner.whose(manifest) is OwnerDescription.OWN

    def newest(self) -> Manifest:
        """Return the newest backup that counts. Raises CommandError or NoBackup if there is none."""
        if not self.backups and not self.alike and self.doubtful:
            broken = self.doubtful[-1]
            raise CommandError(f"{broken.name} in {self.place} is not a backup: {broken.problem}")
        if not self.backups and self.alike:
            raise CommandError(
                f"it is not clear which backups in {self.place} belong to {self.cluster.alias}: name the one that "
                f"you want, or choose a database by adding its --from:{self.listing()}"
            )
        return self.backups[-1] if self.backups else choose(self.found, self.place, self.owner, None)

    def listing(self, manifests: Sequence[Manifest] | None = None) -> str:
        """Return a line for each database among the backups."""
        origins: dict[str, list[Manifest]] = {}
        for each in self.alike if manifests is None else manifests:
            origins.setdefault(each.origin, []).append(each)
        unknown = self.doubtful if manifests is None else ()
        return "".join(f"\n  {each.name} may be another's: {each.problem}" for each in unknown) + "".join(
            f"\n  --from {origin[:ID_LENGTH]}  {len(taken)} backups since {taken[0].time}; the newest is "
            f"{taken[-1].file}, taken on {taken[-1].node}"
            for origin, taken in origins.items()
        )

    def fetcher(self, target: Target | None) -> Callable[[Path], State]:
        """Return a function that writes the state of ``target`` to a file, or the newest backup for None.

        Raises CommandError, NoBackup or PlaceError. The function raises what :func:`~...backups.point_in_time.replay`
        does.
        """
        if target is not None and target.time is not None and target.time > datetime.now(UTC):
            raise CommandError(f"{target} is in the future")
        newest = self.newest()
        kept = None if target is None or (target == NEWEST and newest.archive is None) else self._kept()
        if target is None or (target == NEWEST and kept is None):
            self._refuse_if_superseded(newest)
            self._report_newer_backups(newest)
            return partial(self._fetch_backup, newest)
        if listed := [each for each in self.backups if each.moment == target.time]:
            return partial(self._fetch_backup, listed[-1])
        if kept is None:
            raise CommandError(
                f'point-in-time recovery needs an archive, but {self.place} has no directory "log", and '
                'OPTIONS["archive"] is not set'
            )
        status = self._status(kept)
        current = self._wait_for_archive(kept, target, status)
        if self.name is None:  # whoever names the backup has accepted what the archive lacks
            kept = replace(kept, edits=edits_in(status))
        return lambda path: self._replay(kept, target, path, current=current)

    def tell_of_later(self, state: State) -> None:
        """Report the archived entries that come after a state. Raises PlaceError."""
        kept = self._kept()
        if kept is None or state.base.archive is None:
            return
        if state.base.archive in kept.left:
            self.cluster.warn(
                "Warning: the storage also has other writes since this backup, by a copy of this database or from "
                "before it was reset to a disk image. To restore those, run this command on an empty database."
            )
        if kept.current not in {None, *(last_of(each.archive or "", kept.left) for each in self.manifests)}:
            self.cluster.warn(
                f"Warning: this state lacks all writes since {self.cluster.alias} was rebuilt, recovered or edited. "
                "They can be restored only after a new backup."
            )
        try:
            end = kept.tail(state.base.archive).end()
        except UnusableKey as error:
            self.cluster.warn(f"Warning: the archive may have later writes than this state: {error}.")
            return
        if end.last > state.index:
            way = f"--to {written(time_of(end.clock))} restores them" if end.clock else "the last ones are unreadable"
            self.cluster.inform(
                f"The archive of {self.cluster.alias} has {end.last - state.index} later log entries, which this "
                f"state lacks: {way}."
            )
        elif kept.current is None:
            self._tell_of_unclaimed(kept, state)

    def _tell_of_unclaimed(self, kept: Kept, state: State) -> None:
        """Warn of each archive that no backup names, and that may continue the last state of another."""
        known = {self.owner.archive, *kept.left, *(each.archive for each in self.manifests)}
        for archive in sorted({each.hex() for each in archives_in(kept.archive)} - known):
            with suppress(UnusableKey, PlaceError):  # another site's files stop no restore
                end = kept.tail(archive).end()
                if end.last > state.index and end.clock > clock_of(state.moment):
                    self.cluster.warn(
                        f"Warning: {ROOT}/{archive} in {kept.archive} has writes until "
                        f"{written(time_of(end.clock))}, but no backup there leads to them. If {self.cluster.alias} "
                        "was recovered or edited after this state, they are its own: restore a later backup from "
                        "elsewhere, if you have one."
                    )

    def replay_rest(self, state: State, path: Path, observe: Callable[[apsw.Connection], object]) -> datetime:
        """Let ``observe`` read each archived state after ``state``, and return the last one's time.

        ``path`` is a directory for scratch files. Raises what :meth:`fetcher` and its function do.
        """
        kept = self._kept()
        newest = self.newest()
        if kept is None or newest.archive is None:
            raise UnreachableTarget("there is no archive")
        self._wait_for_archive(kept, NEWEST, self._status(kept))
        if newest == state.base and kept.tail(newest.archive).end().last <= state.index:
            return state.moment
        self.cluster.inform("reading the rest of the archive, for the ids that were given out later")
        run = partial(replay, self.cluster.config, target=NEWEST, warn=lambda _: None, observe=observe)
        for base in dict.fromkeys([state.base, newest]):  # the second begins after a gap or a recovery
            with suppress(UnreachableTarget), TemporaryDirectory(dir=path) as folder:
                reached = run(replace(kept, backups=[base]), path=Path(folder, "rest.sqlite3"))
                if base.archive == newest.archive and reached.index >= newest.index:
                    return reached.time or base.moment
        raise UnreachableTarget("the archive has a gap")

    def _kept(self) -> Kept | None:
        archive = archive_beside(self.cluster, self.place)
        owner = self.owner
        if archive is None:
            return None
        named = self.name is not None or bool(self.picked)
        live = any(map(self.is_own, self.backups)) or not (named or owner.empty)
        current = owner.archive if live and self.cluster.config.archive is not None else None
        return Kept(
            self.place,
            self.backups,
            archive,
            owner.left,
            current,
            owner.without_aborts,
            key_for(self.cluster),
            files=self.found,
            doubtful=self.doubtful,
            database=owner.database,
        )

    def _status(self, kept: Kept) -> NodeStatus | None:
        """Return the status of the node that writes the current archive, if any. ``for_file`` starts no node."""
        if kept.current is None:
            return None
        return hosted_status(self.cluster.config) if self.for_file else open_node(self.cluster.config).status()

    def _wait_for_archive(self, kept: Kept, target: Target, status: NodeStatus | None) -> bool:
        """Wait for the entries up to the target that a running node has and the archive lacks. Raises CommandError.

        Return whether a running node has confirmed that the storage lacks none.
        """
        config = self.cluster.config
        if kept.current is None or status is None:
            return False
        log = kept.tail(kept.current)
        wanted = status["commit_index"]

        def enough(end: End) -> bool:
            return end.last >= wanted or target.is_within(end)

        if enough(log.end(intact=True)):
            return True
        timeout = min(upload_seconds(config.archive), self.cluster.options.get("timeout", TIMEOUT_SECONDS))
        self.cluster.inform(f"waiting for up to {seconds(timeout)} until the newest writes are archived")
        if enough(end := log.wait(enough, timeout, intact=True)):
            return True
        backed_up = [each.index for each in kept.backups if last_of(each.archive or "", kept.left) == kept.current]
        if (last := max([end.last, *backed_up])) >= wanted or target.index in backed_up:
            return True  # a backup has what the archive lacks
        problem = status["archive"] and status["archive"]["problem"]
        raise CommandError(
            f"nothing was changed: the archive of {self.cluster.alias} in {kept.archive} ends at log index "
            f"{end.last}, but the cluster has entries up to {wanted}, which may belong to {target} "
            f"({problem or 'see raft status'}). Try again, or accept the last stored state: {self._to_index} {last}"
        )

    @property
    def _to_index(self) -> str:
        """The option for advice. Without ``--database``, a log index would count in the log of ``default``."""
        return ("" if self.cluster.alias == DEFAULT_DB_ALIAS else f"--database {self.cluster.alias} ") + "--to-index"

    def _fetch_backup(self, manifest: Manifest, path: Path) -> State:
        try:
            fetch_backup(self.place, manifest, progress_for(self.cluster), path, key_for(self.cluster))
        except (DamagedBackup, PlaceError) as error:
            return self._replace(manifest, error, path)
        what = f"{manifest.file}, taken {manifest.time} at log index {manifest.index}"
        return State(manifest, manifest.index, manifest.moment, what)

    def _replace(self, damaged: Manifest, error: Exception, path: Path) -> State:
        """Rebuild an unusable backup's state from an earlier backup and the archive. Raises UnreachableTarget."""
        earlier = self.backups[: self.backups.index(damaged)]
        if not earlier:
            raise error
        if (kept := self._kept()) and damaged.archive is not None and earlier[-1].archive == damaged.archive:
            self.cluster.warn(f"Warning: {error}. Going on from {earlier[-1].file}.")
            with suppress(UnreachableTarget):
                kept = replace(kept, backups=earlier, database=damaged.database, edits=damaged.edits)
                return self._replay(kept, Target(damaged.index), path, current=True)
        raise UnreachableTarget(
            f"{error}, and no archive leads to its state. To accept the loss of the writes since {earlier[-1].time}, "
            f"name the backup {earlier[-1].file}"
        )

    def _replay(self, kept: Kept, target: Target, path: Path, *, current: bool) -> State:
        warn = self._warn if self.for_file else None
        progress = progress_for(self.cluster)
        on_damage = self.cluster.warn
        try:
            reached = replay(self.cluster.config, kept, target, path, progress, warn=warn, on_damage=on_damage)
        except UnreachableTarget as error:
            hidden = [each for each in self.alike if each.origin not in {own.origin for own in self.backups}]
            others = f"\nOther databases have backups there, too:{self.listing(hidden)}" if hidden else ""
            raise UnreachableTarget(str(error).replace("--to-index", self._to_index) + others) from error
        time = reached.time or reached.base.moment
        what = f"the state after log index {reached.index}, of {written(time)}"
        if not reached.complete and not current:
            what += " (the archive ends there)" if target == NEWEST else " (the archive lacks any later writes)"
        return State(reached.base, reached.index, target.time or time, what)

    def _warn(self, problem: str) -> None:
        self.cluster.warn(f"Warning: {problem}. The file is written anyway: check its content.")

    def _refuse_if_superseded(self, chosen: Manifest) -> None:
        """Raise CommandError if a finished backup that cannot be used may be newer than the chosen one."""
        for each in self.doubtful:
            if may_supersede(each, chosen, self.owner):
                raise CommandError(
                    f"nothing was changed: {each.name} may be newer than {chosen.file}, but {each.problem}. Choose a "
                    f"time with --to, or accept the loss of the writes since {chosen.time}: name that earlier backup"
                )

    def _report_newer_backups(self, chosen: Manifest) -> None:
        for each in self.found if self.name is None else ():
            if each.manifest is None and may_supersede(each, chosen, self.owner):
                self.cluster.warn(f"Warning: {each.name} may be newer than {chosen.file}, but {each.problem}.")
            elif each.manifest is not None and each.manifest.moment > chosen.moment:
                self.cluster.inform(
                    f"{each.name} is newer than {chosen.file} by its date, but is not known to hold a later state of "
                    f"{self.cluster.alias}: name it to restore it"
                )
