"""The runner of a read committed transaction that holds nothing but its row locks."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from ...exceptions import OperationalError
from ...node.messages.locks import MAX_LOCKS
from ...sqlite.dry_run.views import NoView, View
from ...sqlite.entry import Fence, NewIds, Result
from ...sqlite.errors import StatementError
from ..locking.statements import LockingStatement
from ..locking.write_set import Write
from ..pinning import has_automatic_ids
from ..waiting.deadline import wait_for_write_lock
from .own_view import NeedsSpeculation, OwnView
from .writing import Writing


class ViewRunner:
    """Runs each statement on a borrowed private view, on which the write set is replayed if others have committed.

    ``freshen`` waits for the read level. With ``barrier=False``, it may return True instead, which means that the
    node may still lag behind that level.
    """

    def __init__(self, writing: Writing, freshen: Callable[..., object]) -> None:
        self._writing = writing
        self._freshen = freshen
        self.view = OwnView(writing, writing.pace.replayed_on_view)

    def run(self, run: LockingStatement, *, writes: bool) -> Write | None:
        """Run a statement once, and take its locks. Return None if it must run again.

        Raises NeedsSpeculation, LargeWrite or NoView if only the speculative connection can run it.
        """
        node, activity, deadline, _, write_set, locks, pace = self._writing
        waited = locks.waited
        run.is_current |= not self._await_read_level(barrier=run.needs_barrier)
        with self.view.borrowed(run) as view:
            applied = view.committed.applied
            if not writes:
                run.run(view.execute)
                deadline.postpone(run.free_seconds)
            elif not self._write_on(view, run) or self.view.lacked_writes(run):
                return None
            if run.lacked_barrier(view.committed):
                self.forget_view()
                return None
            run.check_outcome(in_transaction=view.in_transaction)
            rows = run.access_set.rows if run.access_set else ()
            before = write_set.read_before(rows, view.committed)
        activity.pending_work = len(run.needed)
        if not run.lock(applied, self._make_room if node.admission.is_crowded else None):
            if writes:
                self.forget_view()
            return None
        pace.asked(locks.waited - waited, len(run.needed), has_company=locks.has_company)
        write = run.as_write(changes_rows=writes)
        # SKIP LOCKED has dropped some of the rows, so drop their hashes too.
        if write.access_set.rows is not rows:
            before = [*map(dict(zip(rows, before, strict=True)).__getitem__, write.access_set.rows)]
        write.before = before
        return write

    def _write_on(self, view: View, run: LockingStatement) -> bool:
        """Run a write, with ids from the lock manager. Return False if it needs a newer view."""
        first = None if run.runs or run.ids else view.next_id(run.statement.sql)
        if first and has_automatic_ids(run.statement, first) and not self._lock_with_ids(view, run, first):
            return False
        self.view.begin_write(view)
        if not self._run_until_ids_are_granted(view, run):
            return False
        self._note_ids(run)
        self.view.end_write(view)
        return True

    def _run_until_ids_are_granted(self, view: View, run: LockingStatement) -> bool:
        """Repeat a write until its automatic ids are the lock manager's. Return False if it needs a newer view."""
        while True:
            if run.ids is not None:
                view.continue_ids_from(*run.ids[:2])
            run.run(view.execute)
            self._writing.deadline.postpone(run.free_seconds)
            if isinstance(run.outcome, StatementError):
                if view.in_transaction:
                    view.undo()
                return True
            used = run.provisional_ids()
            is_automatic = used is not None and has_automatic_ids(run.statement, used)
            if run.access_set is None or run.access_set.unrepeatable or is_automatic is None:
                raise NeedsSpeculation
            if used is None or not is_automatic:
                return True
            if not self._lock_with_ids(view, run, used):
                return False
            if run.provisional_ids() is None:
                return True
            view.undo()

    def _note_ids(self, run: LockingStatement) -> None:
        """Record the ids of a write's new rows, and whether the lock manager has given them."""
        if not isinstance(run.outcome, Result):
            return
        write_set = self._writing.write_set
        if run.ids is not None and run.outcome.new_ids is not None:
            write_set.given_ids[run.outcome.new_ids] = run.term, self._writing.activity.lineage
        else:
            write_set.note_own_ids(run.statement, run.outcome)

    def _lock_with_ids(self, view: View, run: LockingStatement, ids: NewIds) -> bool:
        return run.lock_with_ids(ids, view.committed.applied, self._make_room) and self.view.is_borrowed

    def _await_read_level(self, *, barrier: bool) -> object:
        deadline = self._writing.deadline
        return wait_for_write_lock(
            lambda _: self._freshen(barrier=barrier), deadline.limits, deadline.for_write_lock()
        )

    def _make_room(self) -> None:
        """Before a long wait, give back the view and the place in admission control, for other transactions."""
        self.view.give_back()
        self._writing.node.admission.leave(self._writing.activity.id)

    def forget_view(self) -> None:
        """Note that no view has the present write set."""
        self.view.forget()

    def violates_foreign_keys(self) -> bool:
        """Return whether a deferred foreign key is certainly violated on the newest state."""
        # If the check cannot be made, go on. COMMIT then meets the same error.
        with suppress(NoView, OperationalError):
            self._await_read_level(barrier=True)
            with self.view.borrowed() as view:
                return view.violates_foreign_keys
        return False

    def commit(self, fences: Sequence[Fence]) -> None:
        """Send the write set. Raises like :meth:`~...node.api.Node.commit_write_set`."""
        node, _, deadline, lease, write_set, locks, _ = self._writing
        write_set.merge()
        if len(parents := write_set.parents()) > MAX_LOCKS:
            locks.acquire_parents(parents)
        self._writing.verify_locks()
        send = partial(
            node.commit_write_set,
            write_set.statements(as_run=False),
            lease.pragmas,
            fences=fences,
            access=locks.access(parents),
            preconditions=write_set.preconditions(locks.name),
        )
        wait_for_write_lock(lambda seconds: send(timeout=seconds), deadline.limits, deadline.for_write_lock())
