"""What becomes of a failed call: it raises an exception of ``django.db``, unless the site ignores such errors."""

from __future__ import annotations

import logging
from types import TracebackType

from django.core.exceptions import ImproperlyConfigured
from django.db import DataError, Error, OperationalError

from ..backend.gateway.batches import DropLog
from ..backend.gateway.connections import django_errors
from .sessions import report

logger = logging.getLogger("django_raftsqlite.cache")

_ignored = DropLog(logger, 'calls of the cache failed, and OPTIONS["IGNORE_EXCEPTIONS"] hid the errors')


class Failures:
    """A context manager around a call of the cache, which translates the driver's exceptions. It keeps no state."""

    __slots__ = ()

    def __enter__(self) -> None:
        pass

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool:
        if error is None:
            return False
        try:
            with django_errors:
                raise error
        except (Error, ImproperlyConfigured) as translated:
            if self.hides(translated):
                return True
            raise

    def hides(self, error: Exception) -> bool:  # noqa: ARG002
        """Handle an error, and return whether the caller goes on without it."""
        return False


class _OfSessions(Failures):
    __slots__ = ()

    def hides(self, error: Exception) -> bool:
        report(error)
        return False


class _Ignored(Failures):
    __slots__ = ()

    def hides(self, error: Exception) -> bool:
        if not isinstance(error, OperationalError | DataError):
            return False
        _ignored.tell(error)
        return True


RAISED = Failures()
OF_SESSIONS = _OfSessions()
"""Raises too, and keeps the session engine from hiding the error."""
IGNORED = _Ignored()
"""Logs and hides outages, and values that are too large."""
