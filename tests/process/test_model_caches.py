"""A process that keeps running forgets the content types and sites of a database that another process replaces."""

from __future__ import annotations

import sqlite3
from contextlib import closing

import pytest

from .backed_up_site import ALONE, RunningStore, directory

pytestmark = pytest.mark.timeout(240)

SETTINGS = f"{ALONE}INSTALLED_APPS += ['django.contrib.contenttypes', 'django.contrib.sites']; SITE_ID = 1"
KIND, DOMAIN = "ContentType.objects.get_for_model(Order).pk", "Site.objects.get_current().domain"


def test_the_first_look_after_a_load_gets_the_new_rows_and_later_ones_need_no_query(tmp_path):
    arguments = tmp_path / "site", directory(tmp_path / "kept"), SETTINGS
    with RunningStore(*arguments) as worker, RunningStore(*arguments) as operator:
        worker(
            "from django.contrib.contenttypes.models import ContentType",
            "from django.contrib.sites.models import Site",
            "from django.db import transaction",
            "from django.test.utils import CaptureQueriesContext",
            "migrate()",
        )
        kind, domain = worker(f"{KIND}, {DOMAIN}")
        operator.raft(f"backup {tmp_path}/other.sqlite3")
        with closing(sqlite3.connect(tmp_path / "other.sqlite3")) as other:
            other.executescript("UPDATE django_content_type SET id = id + 100; UPDATE django_site SET domain = 'new'")

        worker("block = transaction.atomic()", "block.__enter__()", "Order.objects.count()")
        operator.raft(f"load {tmp_path}/other.sqlite3 --yes")
        assert worker(f"{KIND}, {DOMAIN}") == [kind, domain], "an open transaction still reads the old database"
        worker("block.__exit__(None, None, None)")
        assert worker(f"{KIND}, {DOMAIN}") == [kind + 100, "new"]
        assert worker(f"with CaptureQueriesContext(connection) as queries: {KIND}, {DOMAIN}", "len(queries)") == 0
