"""`clearsessions` deletes in batches, between which other writers get their turn."""

from datetime import timedelta

import pytest
from django.contrib.sessions.backends.db import SessionStore
from django.contrib.sessions.models import Session
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from django_raftsqlite.ops import expired_sessions

pytestmark = pytest.mark.setups("postgresql", "sqlite")


def test_all_expired_sessions_go_in_transactions_of_a_limited_size(database, monkeypatch):
    monkeypatch.setattr(expired_sessions, "BATCH_ROWS", 3)
    Session.objects.all().delete()
    days = [-1] * 7 + [1]
    Session.objects.bulk_create(
        Session(f"key {n}", "", timezone.now() + timedelta(each)) for n, each in enumerate(days)
    )
    with CaptureQueriesContext(connection) as queries:
        SessionStore.clear_expired()
    assert [each.pk for each in Session.objects.all()] == ["key 7"]
    assert [each["sql"] for each in queries].count("COMMIT") == 4
    Session.objects.all().delete()
