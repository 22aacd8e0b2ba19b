"""A project's subclass of the backend is this backend, for the checks, the commands and the services."""

from __future__ import annotations

import pytest

from tests.support.sites import Site

SUBCLASS = """
from django_raftsqlite import base

class Features(base.DatabaseWrapper.features_class):
    is_wrapped = True

class DatabaseWrapper(base.DatabaseWrapper):
    features_class = Features
"""
SETTINGS = """
SECRET_KEY, USE_TZ = "x" * 50, True
INSTALLED_APPS = ["django_raftsqlite"]
DATABASES = {
    "default": {"ENGINE": "wrapped", "NAME": "db.sqlite3", "OPTIONS": {}},
    "cache": {"ENGINE": "wrapped", "OPTIONS": {"follows": "default"}},
}
CACHES = {"default": {"BACKEND": "django_raftsqlite.cache.GroupCache"}}
"""


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path, "base", files={"wrapped/__init__.py": "", "wrapped/base.py": SUBCLASS, "base.py": SETTINGS})


def test_the_checks_find_a_mistyped_option(site):
    site.use("typo", 'DATABASES["default"]["OPTIONS"]["timeuot"] = 9')
    with pytest.raises(AssertionError, match=r"raftsqlite\.E\d+.*timeuot"):
        site.manage("check")


def test_the_cache_and_the_commands_find_their_nodes(site, tmp_path):
    site.manage("migrate")
    assert "42" in site.shell("from django.core.cache import cache; cache.set('n', 41); print(cache.incr('n'))")
    site.manage("raft", "backup", str(tmp_path / "copy.sqlite3"))
    assert (tmp_path / "copy.sqlite3").exists()


def test_the_postgresql_setup_keeps_the_features_of_the_subclass_and_its_own(site):
    site.use("on", 'DATABASES["default"]["OPTIONS"]["compatibility"] = "postgresql"')
    features = "from django.db import connection; features = connection.features"
    assert "True True" in site.shell(f"{features}; print(features.is_wrapped, features.can_distinct_on_fields)")
