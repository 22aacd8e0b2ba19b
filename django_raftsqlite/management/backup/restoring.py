"""Restoring the running clusters of a site: which cluster gets which state, and in which order."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from functools import partial
from typing import NamedTuple

from django.core.management.base import CommandError
from django.db import DatabaseError

from ...backend.nodes import aliases
from ...core.node.log.archive_keys import require_plain
from ...core.node.registry import open_node
from ...core.sqlite.determinism.connections import open_for_inspection
from ...core.sqlite.replay.restoring import keep_counters, read_counters
from ...ops.backups.counters import Counters
from ...ops.backups.manifest import Manifest
from ...ops.backups.ownership import record_source
from ...ops.backups.planner import NEWEST, Target
from ...ops.backups.restoring import Ready, RestoreFailed, catch_up, from_fetched, restore_errors
from ...ops.backups.times import written
from ...storage import GroupStorage
from ...storage.database import check_alias
from ...storage.history import group_storages, storages_of
from ..context import Context
from . import uploads
from .backups import Replacement, progress_for, replace_contents
from .scope import covered, is_site_wide, key_for, names_place, tell_left_out
from .states import ID_LENGTH, State, States


class Step(NamedTuple):
    """A cluster, and the point in time that it is restored to. Without a ``target``, it gets its newest backup."""

    states: States
    target: Target | None


def restore(context: Context, target: Target | None) -> None:
    """Restore the clusters that the arguments cover. None is changed before all states are fetched and checked."""
    clusters = covered(context)
    for cluster in clusters:
        _prepare(cluster, context.options["timeout"])
    found = [States.of(cluster) for cluster in clusters]
    check_origins(context, found)
    _check_alias_of_backup(context, found[0])
    steps = [Step(found[0], target)] if names_place(context) else _plan(context, found, target)
    with ExitStack() as stack:
        replacements = []
        reached = {}
        # The site's own database comes last. The site serves requests from then on, and an upload would make the
        # cluster of its files count as in use before that is restored.
        for states, moment in reversed(steps):
            cluster = states.cluster
            fetching = from_fetched(cluster.config, states.fetcher(moment), progress_for(cluster))
            ready, state = stack.enter_context(fetching)
            if context.options["database"] is None:  # otherwise, the files are left as they are
                for storage in _storages(context, states, state):
                    check_alias(storage.database)
            states.tell_of_later(state)
            continue_ids(states, state, ready)
            replacements.append(Replacement(cluster, ready, state.what, partial(_record, states, state.base)))
            reached[cluster.alias] = state
        replace_contents(replacements)
    done = {each.cluster.alias for each in found}
    for step in steps:
        done |= _restore_uploads(context, step, reached[step.states.cluster.alias])
    if any(step.states.owner.empty and step.states.cluster.config.archive is not None for step in steps):
        context.inform(
            "New writes can be restored only after this site's first backup. raft serve takes it within an hour, "
            "and manage.py raft backup takes it now."
        )
    tell_left_out(context, "restore", done)


def _prepare(cluster: Context, timeout: float) -> None:
    """Check that a cluster's archive may get the restored rows, and catch up with its leader."""
    if key_for(cluster) and not cluster.config.backup_key and cluster.config.archive is not None:
        require_plain(cluster.config.archive.open(), remembered=True)  # the archive gets all restored rows
    cluster.inform(f"catching up with the leader of {cluster.alias}")
    catch_up(cluster.config, timeout)


def _check_alias_of_backup(context: Context, states: States) -> None:
    """Raise CommandError if a named backup is of another database of the project, and ``--database`` is missing."""
    of = states.newest().alias if states.name and context.options["database"] is None else context.alias
    if of != context.alias and of in aliases():
        raise CommandError(f"nothing was changed: that is a backup of {of}. To restore it, add --database {of}")


def check_origins(context: Context, found: Sequence[States]) -> None:
    """Raise CommandError if a value of ``--from`` names no database."""
    for origin in context.options.get("origins") or ():
        if not any(each.origin.startswith(origin) for states in found for each in states.alike):
            listed = "".join(states.listing() for states in found) or " none"
            raise CommandError(f"--from {origin}: that database has no backups. These databases do:{listed}")


def _plan(context: Context, found: Sequence[States], target: Target | None) -> list[Step]:
    """Return the steps for arguments that name no place, and say which clusters stay as they are."""
    files = group_storages().keys() if is_site_wide(context) else ()
    lost = [each for each in found if each.owner.empty and each.alike]
    if lost or target is None:
        _check_clear([each for each in found if each.alike])
    rebuilds = _is_rebuild(found, lost)
    steps = []
    for states in found:
        has_files = states.cluster.alias in files
        is_wanted = _needs_newest(states, lost, has_files=has_files)
        if step := _step(context, states, target, has_files=has_files, needs_newest=is_wanted, rebuilds=rebuilds):
            steps.append(step)
    if not steps and not rebuilds:
        raise CommandError(f'nothing was changed: OPTIONS["archive"] is not set for {context.alias}')
    return steps


def _is_rebuild(found: Sequence[States], lost: Sequence[States]) -> bool:
    """Return whether the site is being rebuilt from the backups of another, perhaps since an earlier run."""
    return bool(lost) or any(each.picked or _is_rebuilt(each) for each in found)


def _needs_newest(states: States, lost: Sequence[States], *, has_files: bool) -> bool:
    """Return whether a cluster gets its newest state even without a target: it is empty, or ``--from`` picks it."""
    is_picked = bool(states.picked) and not (lost and _is_rebuilt(states))
    return states in lost or is_picked or (states.owner.empty and not has_files)


def _applies(target: Target, context: Context, alias: str) -> bool:
    """Return whether a target has a meaning for a cluster. An index counts the entries of only one."""
    return target.index is None or alias == context.alias


def _step(
    context: Context, states: States, target: Target | None, *, has_files: bool, needs_newest: bool, rebuilds: bool
) -> Step | None:
    """Return a cluster's step. If it has none, say why it stays as it is.

    - ``has_files``: it holds uploads, which are restored after the site's own database.
    - ``needs_newest``: it gets its newest state, unless the ``target`` applies to it.
    - ``rebuilds``: the site is being rebuilt, so a cluster that is in use keeps its content.
    """
    alias = states.cluster.alias
    if states.owner.empty and not states.alike and alias != context.alias:
        context.inform(f"{alias} is empty, and has no backup in {states.place}.")
    elif target is not None and not has_files and _applies(target, context, alias):
        return Step(states, target)
    elif needs_newest:
        return Step(states, NEWEST)
    elif target is None and rebuilds:
        again = f" To replace it: --from {states.newest().origin[:ID_LENGTH]}" if states.backups else ""
        context.inform(f"{alias} is not empty, and was left as it is.{again}")
    elif not has_files:
        if target is None:
            return Step(states, None)
        context.inform(f"{alias} was left as it is, since --to-index counts the entries of {context.alias}.")
    return None


def _is_rebuilt(states: States) -> bool:
    """Return whether a cluster has its content from another database's backups, and has taken none since."""
    owner = states.owner
    return not owner.empty and not states.is_backed_up and any(map(owner.is_source, states.backups))


def _check_clear(found: Sequence[States]) -> None:
    """Raise CommandError unless it is clear for each cluster which database's backups are meant."""
    unclear = [each for each in found if not each.backups]
    if unclear:
        reasons = "".join(
            f"\n{each.cluster.alias} "
            + ("is empty, and several databases have" if each.owner.empty else "is not empty, and only others have")
            + f" backups in {each.place}:{each.listing()}"
            for each in unclear
        )
        raise CommandError(f"nothing was changed. Run the command again, with one --from for each of these:{reasons}")


def continue_ids(states: States, state: State, ready: Ready) -> None:
    """Raise the id counters of a fetched state above all ids that were ever given out. Warn if those are not known.

    Raises the errors of the node, the disk and SQLite.
    """
    cluster = states.cluster
    status = open_node(ready.config).status()
    with closing(open_for_inspection(ready.path)) as file, closing(open_for_inspection(ready.config.name)) as live:
        restored = read_counters(file)
        highest = read_counters(live)
    counters = Counters(highest)
    # The live database forgets a counter when its table is dropped, and in a flush, a load or a recovery. If that may
    # have happened, the rest of the archive is replayed to find the counters.
    is_own = states.is_own(state.base)
    is_known = is_own and all(highest.get(name, 0) >= last for name, last in restored.items())
    until = state.moment
    if restored and not (is_known and state.base.lineage == status["lineage"]):
        with suppress(CommandError, RestoreFailed), restore_errors():
            until = states.replay_rest(state, ready.path.parent, counters.observe)
            is_known = is_own
    keep_counters(ready.path, counters.highest())
    if renamed := [name for name in highest if name not in restored and name in counters.former_names]:
        cluster.warn(
            f"Warning: these tables of {cluster.alias} had other names then, so the ids that they give out until the "
            f"restore has ended may be given out again: {', '.join(renamed)}."
        )
    if restored and not is_known:
        cluster.warn(
            f"Warning: the ids that {cluster.alias} gave out after {written(until)} are not all known, and may be "
            "given out again. Sessions, links and other systems that hold such an id would then refer to another row."
        )


def _record(states: States, base: Manifest) -> None:
    """Record the backup's database as the cluster's source, so that the cluster may restore its backups later too.

    That is done only if the cluster replaces that database: it is empty, has no backup of its own, or ``--from`` was
    given.
    """
    cluster = states.cluster
    replaces = bool(states.picked) or states.owner.empty or states.owner.database is None
    if replaces and not states.is_own(base):
        record_source(cluster.config, states.owner, base, cluster.options["timeout"])


def _restore_uploads(context: Context, step: Step, state: State) -> set[str]:
    """Let the restored rows find their files, and return the aliases of the files that need nothing more."""
    done = set()
    for storage in _storages(context, step.states, state):
        files = context.of(storage.database)
        if context.options["database"] is not None:
            context.inform(
                f"The files in {files.alias} were left out, so a row may refer to a deleted or different file. To "
                f"restore the files: manage.py raft files restore --to {written(state.moment)}"
            )
        elif step.target == NEWEST:
            try:
                uploads.check_names(context, storage, state.moment)
            except DatabaseError as error:
                context.warn(f"the rows were not compared with the files in {files.alias}: {error}")
        else:
            uploads.restore_names(context, storage, state.moment)
        done.add(files.alias)
    return done


def _storages(context: Context, states: States, state: State) -> list[GroupStorage]:
    """Return the storages whose present files are those that the rows of a state refer to."""
    owner = states.owner
    same = is_site_wide(context) or (not owner.empty and state.base in owner.restorable(states.manifests))
    return storages_of(states.cluster.alias) if same else []
