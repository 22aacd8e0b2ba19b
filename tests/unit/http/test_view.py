"""The API within a project: it is opened by what a request says of itself, and by nothing that a browser adds."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.core.exceptions import ImproperlyConfigured
from django.db import connection
from django.test import Client, modify_settings, override_settings
from django.urls import include, path

from django_raftsqlite.http import api
from tests.support.http_client import users_file

urlpatterns = [path("rqlite/", include("django_raftsqlite.http.urls"))]

EVA = {"Authorization": "Basic ZXZhOnA="}  # eva:p


@pytest.fixture
def site(database: Any, tmp_path: Path) -> Iterator[Client]:
    users = users_file(tmp_path, {"username": "eva", "password": "p", "perms": ["all"]})
    with override_settings(ROOT_URLCONF=__name__, RAFTSQLITE_HTTP_USERS=users):
        yield Client(enforce_csrf_checks=True, SERVER_NAME="localhost")


def post(site: Client, *statements: str, **headers: str) -> Any:
    return site.post("/rqlite/db/execute", list(statements), content_type="application/json", headers=headers)


def test_a_program_needs_no_csrf_token_and_has_transactions_of_its_own(
    site: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", True)
    within: list[bool] = []
    parse = api.parse_options
    monkeypatch.setattr(api, "parse_options", lambda query: within.append(connection.in_atomic_block) or parse(query))
    insert = "INSERT INTO ledger_event(text, created) VALUES('by HTTP', CURRENT_TIMESTAMP)"
    answer = post(site, insert, "INSERT INTO missing VALUES(1)", **EVA)
    assert [list(result) for result in answer.json()["results"]] == [
        ["last_insert_id", "rows_affected"],
        ["error", "error_v2"],
    ]
    assert within == [False]
    select = "/rqlite/db/query?q=SELECT+text+FROM+ledger_event"
    assert site.get(select, headers=EVA).json()["results"][0]["values"] == [["by HTTP"]]


@pytest.mark.slow
def test_a_session_of_the_site_opens_nothing(site: Client) -> None:
    site.force_login(User.objects.create_superuser("admin", password="p"))
    try:
        assert post(site, "SELECT 1").status_code == 401
        assert post(site, "SELECT 1", **EVA, Origin="https://evil.example").status_code == 403
    finally:
        User.objects.all().delete()


def test_a_database_is_not_replaced_through_the_site(site: Client) -> None:
    assert site.post("/rqlite/db/load", b"x", content_type="text/plain", headers=EVA).status_code == 403


def test_without_users_nobody_is_answered(site: Client) -> None:
    with override_settings(RAFTSQLITE_HTTP_USERS=None), pytest.raises(ImproperlyConfigured, match="HTTP_USERS"):
        post(site, "SELECT 1")


def test_a_site_that_requires_a_login_sends_no_program_to_its_form(site: Client) -> None:
    with modify_settings(MIDDLEWARE={"append": "django.contrib.auth.middleware.LoginRequiredMiddleware"}):
        assert post(site, "SELECT 1", **EVA).status_code == 200


@modify_settings(MIDDLEWARE={"prepend": "django.middleware.gzip.GZipMiddleware"})
def test_compression_spoils_no_version_of_a_key_and_no_backup(site: Client) -> None:
    key, headers = "/rqlite/keys/site/two%0Alines", {**EVA, "Accept-Encoding": "gzip"}
    assert site.put(key, "long" * 100, headers=headers).status_code == 204
    seen = site.get(key, headers=headers)["ETag"]
    assert site.delete(key, headers={**headers, "If-Match": seen}).status_code == 204
    assert b"".join(site.get("/rqlite/db/backup", headers=headers)).startswith(b"SQLite format 3")
