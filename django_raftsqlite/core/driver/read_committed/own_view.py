"""A transaction's use of the process's private views."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from ...common.clock import monotonic
from ...sqlite.dry_run.touched_rows import LargeWrite
from ...sqlite.dry_run.views import View
from .writing import Writing


class NeedsSpeculation(Exception):
    """A statement cannot be part of a write set that is replayed on private views."""


class OwnView:
    """The view that has a transaction's write set. It is borrowed for each statement, and replayed if it is gone.

    ``on_replay`` is told how many seconds each replay took. The thread that holds the transaction's mutex owns the
    object.
    """

    def __init__(self, writing: Writing, on_replay: Callable[[float], object]) -> None:
        self._writing = writing
        self._on_replay = on_replay
        self._view: View | None = None
        self._content = object()  # the name by which a view with the whole write set is found

    @property
    def is_borrowed(self) -> bool:
        """Whether the transaction has a view now."""
        return self._view is not None

    @contextmanager
    def borrowed(self) -> Iterator[View]:
        """Lend a view of the newest state with the write set."""
        node, activity, _, lease, write_set, _, _ = self._writing
        try:
            view = node.views.borrow(activity, self._content, lease.pragmas)
            self._view = view
            if view.content is not self._content:
                self._writing.note_state(view.committed)
                if write_set.writes:
                    began = monotonic()
                    write_set.merge()
                    write_set.replay(view.execute, write_set.writes, is_same_state=False)
                    self._on_replay(monotonic() - began)
                view.content = self._content
            yield view
        except BaseException as error:
            if not isinstance(error, NeedsSpeculation | LargeWrite):
                self._discard()
            raise
        finally:
            self.give_back()

    def begin_write(self, view: View) -> None:
        """Note that the view no longer has exactly the write set, until :meth:`end_write`."""
        view.content = None
        view.mark()

    def end_write(self, view: View) -> None:
        """Note that the view's last write is undone, or will enter the write set unless :meth:`forget` follows."""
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
