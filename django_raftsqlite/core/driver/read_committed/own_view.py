"""A transaction's use of the process's private views."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

import apsw

from ...common.clock import monotonic
from ...sqlite.dry_run.touched_rows import LargeWrite
from ...sqlite.dry_run.views import View
from ...sqlite.entry import RowLock
from ...sqlite.lock_modes import SHARED
from ..errors import rolled_back
from ..locking.statements import LockingStatement
from .writing import Writing


class NeedsSpeculation(Exception):
    """A statement cannot be part of a write set that is replayed on private views."""


class OwnView:
    """The view that has a transaction's write set. It is borrowed for each statement, and replayed if it is gone.

    A job's INSERT of values skips the replay, and runs on a *partial* view, which lacks the earlier writes. So an
    import takes no longer for each row as it grows. Earlier writes matter to such an INSERT only if it collides with
    them, and its locks show that:

    1. The job inserts a row with the unique value "a", and locks that value.
    2. Another transaction commits, so the job's view is outdated.
    3. The job inserts "a" again. On a partial view, that succeeds, and needs the lock on "a".
    4. An earlier statement has that lock. So the INSERT runs again after a full replay, and fails as it should.

    ``on_replay`` is told how many seconds each replay took. The thread that holds the transaction's mutex owns the
    object.
    """

    def __init__(self, writing: Writing, on_replay: Callable[[float], object]) -> None:
        self._writing = writing
        self._on_replay = on_replay
        self._view: View | None = None
        # The token by which the pool finds this transaction's view again. A new token disowns that view.
        self._content = object()
        # Whether that view lacks the writes from before it was filled.
        self._is_partial = False

    @property
    def is_borrowed(self) -> bool:
        """Whether the transaction has a view now."""
        return self._view is not None

    @contextmanager
    def borrowed(self, run: LockingStatement | None = None) -> Iterator[View]:
        """Lend a view of the newest state, with as much of the write set as a statement needs.

        The loss of row locks can interrupt any of the view's statements. That raises TransactionConflict.
        """
        try:
            view = self._borrow()
            if self._is_partial and view.content is self._content and not self._needs_no_replay(view, run):
                self.forget()
                self.give_back()
                view = self._borrow()
            if view.content is not self._content:
                self._fill(view, run)
            yield view
        except apsw.InterruptError as error:
            self._discard()
            self._writing.locks.check()
            raise rolled_back("its earlier row locks have expired") from error
        except BaseException as error:
            if not isinstance(error, NeedsSpeculation | LargeWrite):
                self._discard()
            raise
        finally:
            self.give_back()

    def _borrow(self) -> View:
        node, activity, _, lease, _, _, _ = self._writing
        self._view = node.views.borrow(activity, self._content, lease.pragmas)
        return self._view

    def _fill(self, view: View, run: LockingStatement | None) -> None:
        write_set = self._writing.write_set
        self._writing.note_state(view.committed)
        self._is_partial = bool(write_set.writes) and self._needs_no_replay(view, run)
        if self._is_partial:
            for table, last in write_set.last_ids.items():
                view.continue_ids_from(table, last + 1)
        elif write_set.writes:
            began = monotonic()
            write_set.merge()
            write_set.replay(view.execute, write_set.writes, is_same_state=False)
            self._on_replay(monotonic() - began)
        view.content = self._content

    def _needs_no_replay(self, view: View, run: LockingStatement | None) -> bool:
        if run is None or not run.inserts_values or run.needs_write_set:
            return False
        is_import = self._writing.activity.is_job and not self._writing.write_set.dependent
        return is_import and view.inserts_alone(run.statement.sql)

    def lacked_writes(self, run: LockingStatement) -> bool:
        """Return whether a statement must run again, since the writes that the view lacks may affect its outcome."""
        if not self._is_partial:
            return False
        _, _, _, _, write_set, locks, _ = self._writing
        found = run.access_set
        if found is None or not found.is_row_local or locks.had_before_statement(found.locks):
            run.needs_write_set = True
            self.forget()
            return True
        # The view cannot show whether an earlier statement has deleted a row to which the new rows refer.
        if found.references and not write_set.may_violate_foreign_keys:
            parents = [RowLock(table, key, SHARED) for *_, table, key in found.references if key is not None]
            write_set.may_violate_foreign_keys = locks.had_before_statement(parents)
        return False

    def begin_write(self, view: View) -> None:
        """Note that the view no longer has exactly the write set, until :meth:`end_write`."""
        view.content = None
        view.mark()

    def end_write(self, view: View) -> None:
        """Note that the view matches the write set again, since its last write was undone or will be added.

        If the write is not added after all, the caller must call :meth:`forget`.
        """
        self._writing.write_set.may_violate_foreign_keys |= view.violates_foreign_keys
        view.content = self._content

    def give_back(self) -> None:
        """Let other transactions use the view."""
        view, self._view = self._view, None
        if view is not None:
            self._writing.node.views.give_back(view)

    def _discard(self) -> None:
        self._view = None
        self._writing.node.views.discard(self._writing.activity)

    def forget(self) -> None:
        """Note that no view has the present write set."""
        content, self._content = self._content, object()
        self._writing.node.views.forget(content)

    def close(self) -> None:
        """Give up the view, in whatever state a failure has left it."""
        self._discard()
        self.forget()
