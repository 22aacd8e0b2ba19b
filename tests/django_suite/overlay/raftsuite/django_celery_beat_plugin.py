"""Keeps django-celery-beat's scheduler from closing the connection that a test's transaction is on.

Its tests rely on an in-memory database, where Django ignores ``close()``. On a file they fail with either engine.
"""

from __future__ import annotations

import pytest


@pytest.fixture(autouse=True)
def _keep_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("django_celery_beat.schedulers.close_old_connections", lambda: None)
