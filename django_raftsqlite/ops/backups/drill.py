"""A drill restores the backups and the archive into a scratch folder, to prove that a real restore would work."""

from __future__ import annotations

import tempfile
from collections.abc import Sequence
from contextlib import AbstractContextManager, closing
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

from ...core.common import wording
from ...core.common.clock import monotonic
from ...core.common.encryption import FIND_KEY, NO_KEY, KeyFile
from ...core.common.progress import SILENT, Progress
from ...core.common.temporary import locked_folder
from ...core.node.api import NodeConfig
from ...core.node.log.archive_watch import read_drills
from ...core.sqlite.determinism.connections import open_for_inspection
from ...core.sqlite.tables import State, load_state
from .archived_log import Tail, upload_seconds
from .catalogue import read_catalogue
from .exporting import export
from .keeping import choose, doubtful_files, find_backups
from .manifest import Manifest
from .missing_keys import find_locked
from .ownership import Owner, OwnerDescription, last_of
from .places import Place
from .planner import Target
from .point_in_time import Kept, Reached, replay
from .restoring import RestoreFailed, fetch_backup, restore_errors
from .taking import scratch_folder


@dataclass(frozen=True, slots=True)
class Passed:
    """A drill that passed. ``reached`` is None without an archive; ``seconds`` is how long the newest state took."""

    backup: Manifest
    reached: Reached | None
    seconds: float


@dataclass(frozen=True, slots=True)
class Drill:
    """A drill of the ``owner``'s backups in ``place``, and of the ``archive`` if there is one. It opens no node.

    ``edits`` is as for :class:`~.planner.History`.
    """

    config: NodeConfig
    owner: Owner
    place: Place
    archive: Place | None
    progress: Progress = SILENT
    key: KeyFile = NO_KEY
    edits: Sequence[int] = ()

    def run(self, max_age: timedelta) -> Passed:
        """Restore the newest state, and replay the archive between the two newest backups. Raises RestoreFailed."""
        with restore_errors(), self._scratch() as folder:
            self._check_key()
            found = find_backups(self.place)
            if broken := doubtful_files(found, self.owner):
                raise RestoreFailed(f"{broken[0].name} in {self.place} cannot be restored: {broken[0].problem}")
            newest = choose(found, self.place, self.owner, None)
            self._check_age(newest, max_age)
            get = partial(fetch_backup, self.place, newest, self.progress, key=self.key)
            if self.archive is None:
                began = monotonic()
                export(self.config, get, Path(folder, "newest.sqlite3"), self.progress)
                return Passed(newest, None, monotonic() - began)
            name, held = self._present(newest)
            wanted = max(newest.index, 0 if held is None else held.applied_index)
            log = Tail(self.archive, name, key=self.key)
            end = log.wait(lambda end: end.last >= wanted, upload_seconds(self.config.archive)).last
            previous = self._previous(newest, [each.manifest for each in found if each.manifest is not None])
            if previous is not None and end >= newest.index:
                self._compare(previous, newest, folder)
            began = monotonic()
            reached, state = self._restore(newest, max(end, newest.index), folder)
            # A node that stops writes a last entry, which changes no content and is archived after its next start.
            if end < wanted and (end < newest.index or held is None or held.base != state.base):
                raise RestoreFailed(
                    f"the archive in {self.archive} has stopped at log index {end}, and lacks the entries up to "
                    f"{wanted}. `manage.py raft status` says what is wrong with it"
                )
            return Passed(newest, reached, monotonic() - began)

    def _scratch(self) -> AbstractContextManager[Path]:
        if self.config.folder.is_dir():
            return scratch_folder(self.config)
        try:
            parent = Path(tempfile.gettempdir())
        except FileNotFoundError:  # only the database's volume is writable
            parent = self.config.name.parent
        return locked_folder(parent, "raftsqlite-drill-")

    def _check_key(self) -> None:
        """Raise RestoreFailed unless the key opens all kept files."""
        for place in {str(each): each for each in (self.place, self.archive) if each}.values():
            locked = find_locked(read_catalogue(place, place), place, self.key.loaded(), self.owner, samples=2**63)
            if lost := [each.text for each in locked]:
                raise RestoreFailed(f"some files in {place} cannot be opened: {'; '.join(lost)}. {FIND_KEY}")

    def _check_age(self, newest: Manifest, max_age: timedelta) -> None:
        age = datetime.now(UTC) - newest.moment
        if age > max_age:
            raise RestoreFailed(
                f"the newest backup, {newest.file}, is {wording.seconds(age.total_seconds())} old, and --max-age "
                f"allows {wording.seconds(max_age.total_seconds())}. Take one: manage.py raft backup"
            )

    def _present(self, newest: Manifest) -> tuple[str, State | None]:
        """Return the archive in which the backup's log ends, and the state of this machine's database file.

        The state is None if the backup belongs to another database than this machine's.
        """
        owner = self.owner
        name = None if newest.archive is None else last_of(newest.archive, owner.left)
        here = owner.whose(newest) is OwnerDescription.OWN or name == owner.archive
        if name is None or (here and name != owner.archive):
            raise RestoreFailed(
                f"the newest backup, {newest.file}, was taken before the current archive was started, so "
                "point-in-time recovery is not possible. Take one: manage.py raft backup"
            )
        return name, _state_of(self.config.name) if here else None

    def _previous(self, newest: Manifest, manifests: list[Manifest]) -> Manifest | None:
        """Return the owner's last backup before ``newest`` in the same archive, unless an edit lies between them."""
        own = self.owner.restorable(manifests)
        earlier = [each for each in own if each.archive == newest.archive and each.index < newest.index]
        return earlier[-1] if earlier and earlier[-1].index >= max(newest.edits, default=0) else None

    def _compare(self, earlier: Manifest, newest: Manifest, folder: Path) -> None:
        """Check that replaying the archive from the backup ``earlier`` gives the state of ``newest``.

        Restoring the newest state alone would test little of the archive, since few entries may follow ``newest``.
        """
        try:
            reached, _ = self._restore(earlier, newest.index, folder)
        except RestoreFailed as error:
            raise RestoreFailed(
                f"point-in-time recovery between {earlier.file} and {newest.file} is not possible: {error}"
            ) from error
        if reached.digest != newest.digest:
            raise RestoreFailed(
                f"replaying the archive from {earlier.file} gives a state that differs from {newest.file}"
            )

    def _restore(self, base: Manifest, index: int, folder: Path) -> tuple[Reached, State]:
        assert self.archive is not None
        kept = Kept(
            self.place,
            [base],
            self.archive,
            self.owner.left,
            key=self.key,
            edits=self.edits,
            database=self.owner.database,
        )
        path = folder / "restored.sqlite3"

        def get(target: Path) -> tuple[Reached, State]:
            return replay(self.config, kept, Target(index), target, self.progress), _state_of(target)

        result = export(self.config, get, path, self.progress)
        path.unlink()
        return result


def _state_of(path: Path) -> State:
    with closing(open_for_inspection(path)) as reader:
        return load_state(reader)


def last_drill(name: Path | str, *, passed: bool) -> float | None:
    """Return the Unix time of this machine's last drill with that outcome, for the database file ``name``."""
    return read_drills(Path(f"{name}.raft")).get("passed" if passed else "failed")
