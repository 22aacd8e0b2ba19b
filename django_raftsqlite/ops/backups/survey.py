"""What the status says about a storage: which states the planner can restore from it, and what is wrong there."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from ...core.common.encryption import KeyFile
from ...core.node.api import NodeConfig, Survey
from ...core.node.status_types import BackupStatus
from .catalogue import Catalogue, read_catalogue
from .keeping import doubtful_files, is_named_by
from .missing_keys import find_locked, problems_of
from .ownership import Owner, OwnerDescription, owner_of
from .places import OpenStorage, Place
from .planner import NEWEST, History, UnreachableTarget, plan, restorable


def survey_archive(config: NodeConfig, last: BackupStatus | None, edits: Sequence[int]) -> Survey:
    """Survey the storage of a node's archive, after the members' ``last`` backup. Raises PlaceError, apsw.Error."""
    assert config.archive is not None and isinstance(config.archive.open, OpenStorage)
    place = config.archive.open()
    owner = owner_of(config, config.archive.open.alias)
    catalogue = read_catalogue(place, place)
    has_own = any(each.archive and owner.whose(each) is OwnerDescription.OWN for each in catalogue.manifests)
    expects_backup = has_own or (last is not None and last["place"] == str(place))
    return survey(catalogue, place, owner, config.backup_key, expects_backup=expects_backup, edits=edits)


def survey(
    catalogue: Catalogue,
    place: Place,
    owner: Owner,
    key: KeyFile,
    *,
    expects_backup: bool = False,
    edits: Sequence[int] = (),
) -> Survey:
    """Judge a place by its catalogue. Only a drill finds damage within the files. Raises PlaceError."""
    locked = find_locked(catalogue, place, key, owner)
    backups = owner.restorable(catalogue.manifests)
    doubtful = doubtful_files(catalogue.files, owner)
    history = History(catalogue, backups, owner.left, owner.archive, owner.database, edits, doubtful)
    faults = [*_faults(history, owner, place, expects_backup=expects_backup)]
    opened = replace(history, catalogue=catalogue.knowing(problems_of(locked)))
    try:
        spans = restorable(opened) if history.log_names()[:1] == [owner.archive] else []
    except UnreachableTarget:  # which is among the faults
        spans = []
    return Survey(spans, faults, {each.name: each.text for each in locked})


def _faults(history: History, owner: Owner, place: Place, *, expects_backup: bool) -> Iterator[str]:
    for each in history.doubtful:
        if is_named_by(each.name, owner):
            yield f"{each.name} in {place} cannot be restored: {each.problem}. Repair or delete it"
    if history.log_names()[:1] == [owner.archive]:
        try:
            plan(history, NEWEST)
        except UnreachableTarget as error:
            yield f"the newest writes cannot be restored from {place}: {error}. Take a backup"
    elif expects_backup:
        yield (
            f"no backup in {place} leads to the newest writes, although one was stored there. Check that the storage "
            "is mounted, and that no copy of this site uses it. Then take a backup"
        )
