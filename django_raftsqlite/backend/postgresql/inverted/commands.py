"""What the management commands do about inverted indexes: finish their builds, and report on them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final, TypeVar

from django.apps import apps
from django.core.management.base import CommandError
from django.db import Error

from ....core.common.clock import monotonic
from ....core.common.progress import Progress
from ....core.common.waiting import pause_before
from ....core.exceptions import TransactionConflict
from ...gateway import Gateway
from ...gateway.batches import OUTAGES
from . import catalog
from .catalog import Index
from .declarations import is_served
from .editor import reconcile, remove_all
from .maintenance import LEASE_SECONDS, LOCK
from .pending_list import FEW_PENDING, Filer, count_rows, has_dead_entries

T = TypeVar("T")

WAIT_SECONDS: Final = 120.0
"""The longest wait for the lock, and the longest time without progress."""
RETRY_SECONDS: Final = 0.2
FAR_BEHIND: Final = 10_000
"""The number of pending rows from which the status names an index."""


def finish_builds(connection: Any, progress: Progress) -> None:
    """Build each index that has a stub and does not serve yet, and file the pending rows. Raises CommandError.

    An alias without the setting uses no inverted index, so there all of them are removed instead.
    """
    try:
        with connection.wrap_database_errors:
            _finish(connection, progress)
    except Error as error:
        raise CommandError(
            f"All else is done, but a GIN index is unfinished, so its searches are slow: {error}. "
            f"To continue, run: manage.py raft compatibility --database {connection.alias}"
        ) from error


def _finish(connection: Any, progress: Progress) -> None:
    editor = connection.schema_editor()
    node = Gateway.behind(connection)
    if connection.compatibility != "postgresql":
        remove_all(editor)
        return
    reconcile(editor, creates=True)
    look_up = editor.look_up
    due = [each for each in catalog.stored(look_up) if not each.serving or each.pending(look_up) >= FEW_PENDING]
    if not due and not has_dead_entries(look_up):
        return
    held = node.lock(LOCK, lease=LEASE_SECONDS, wait=WAIT_SECONDS)
    filer = Filer(node, node.config.timeout)
    try:
        for index in due:
            _build(filer, look_up, index, progress)
        while _retried(filer.sweep):
            pass
    finally:
        held.release()


def _build(filer: Filer, look_up: catalog.LookUp, index: Index, progress: Progress) -> None:
    """Add rows to an index until it serves. Rows that the site writes meanwhile are left to maintenance."""
    left = index.pending(look_up) if index.serving else count_rows(look_up, index)
    if index.building and not index.serving:
        left = max(left - index.building.rows, 0)
    with progress.rows(f"building the index {index.name}:", left) as advance:
        while (filed := _retried(lambda: filer.step(index.definition))) is not None:
            advance(min(filed, left))
            left -= min(filed, left)
            stored = catalog.stored(look_up)
            serving = next((each.serving for each in stored if each.definition == index.definition), None)
            # Rows that were counted may be gone, so a finished walk ends the work too.
            if serving and not (left and index.serving and serving.number == index.serving.number):
                return


def _retried(work: Callable[[], T]) -> T:
    deadline = monotonic() + WAIT_SECONDS
    while True:
        try:
            return work()
        except (TransactionConflict, *OUTAGES):
            if not pause_before(deadline, RETRY_SECONDS):
                raise


def findings(connection: Any) -> Iterator[str]:
    """Yield a sentence for each index that is unbuilt or far behind in this node's file. Raises Django's errors."""
    advice = f"so its searches are slow. Run `manage.py raft compatibility --database {connection.alias}`."
    indexes = ((model, index) for model in apps.get_models() for index in model._meta.indexes)
    wanted = {index.name for model, index in indexes if is_served(model, index, connection)}
    if not wanted:
        return
    with connection.wrap_database_errors, Gateway.behind(connection).reading() as reader:
        look_up = catalog.looking_up(reader)
        serving = {
            each.definition: each for each in catalog.stored(look_up) if each.serving and each.is_intact(look_up)
        }
        stubs = list(catalog.declared(look_up))
        present = {name for (name,) in look_up("SELECT name FROM sqlite_schema WHERE type = 'index'")}
        unbuilt = (wanted & present) - {name for _, name in stubs}
        for name in sorted(unbuilt | {name for definition, name in stubs if definition not in serving}):
            yield f"The index {name} is not built, {advice}"
        for index in serving.values():
            if (pending := index.pending(look_up)) >= FAR_BEHIND:
                yield f"The index {index.name} is {pending:,} rows behind, {advice}"
