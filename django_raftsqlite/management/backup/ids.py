"""Lets the ids of a restored cluster continue above all that were given out, or says which ones are unknown."""

from __future__ import annotations

from contextlib import closing, suppress

import apsw
from django.core.management.base import CommandError

from ...backups.archived_log import UnreachableTarget
from ...backups.keeping import NoBackup
from ...backups.places import PlaceError
from ...backups.point_in_time import written
from ...backups.restoring import Ready
from ...common.encryption import UnusableKey
from ...common.protocols import KEPT_COUNTERS_SINCE
from ...node.registry import open_node
from ...sqlite.determinism.connections import open_for_inspection
from ...sqlite.file.copying import NoSpace
from ...sqlite.replay.restoring import keep_counters, read_counters
from .states import State, States


def continue_ids(states: States, state: State, ready: Ready) -> None:
    """Raise the counters in the file of a fetched state. Raises the errors of the node, the disk and SQLite."""
    cluster, status = states.cluster, open_node(ready.config).status()
    with closing(open_for_inspection(ready.path)) as file, closing(open_for_inspection(ready.config.name)) as live:
        restored, highest = read_counters(file), read_counters(live)

    def note(connection: apsw.Connection) -> None:
        highest.update(
            {name: last for name, last in read_counters(connection).items() if last > highest.get(name, 0)}
        )

    # The cluster forgets a counter with its table, and in a flush, a load or a recovery. The archive does not.
    is_own = states.is_own(state.base)
    is_known, until = is_own and all(highest.get(name, 0) >= last for name, last in restored.items()), state.moment
    if restored and not (is_known and state.base.lineage == status["lineage"]):
        with suppress(CommandError, UnreachableTarget, NoBackup, NoSpace, UnusableKey, PlaceError, OSError):
            until, is_known = states.replay_rest(state, ready.path.parent, note), is_own
    keep_counters(ready.path, highest)
    if restored and not is_known:
        since = f"after {written(until)} are not all known"
    elif restored and status["protocol"]["used"] < KEPT_COUNTERS_SINCE:
        since = "while this restore runs are not known until all members are upgraded"
    else:
        return
    cluster.warn(
        f"Warning: the ids that {cluster.alias} gave out {since}, and may be given out again. Sessions, links and "
        "other systems that hold such an id would then refer to another row."
    )
