"""A stand-in for django-cachalot, which would patch Django for all later tests."""

from __future__ import annotations

import sys
from types import SimpleNamespace

import pytest
from django.apps import apps


def install_stand_in(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """Install the stand-in, and return its settings. It caches each table that is not in ``uncachable``."""
    settings = SimpleNamespace(CACHALOT_DATABASES={"default"}, CACHALOT_ADDITIONAL_TABLES=[], uncachable=set())
    utils = SimpleNamespace(is_cachable=lambda table: table not in settings.uncachable)
    monkeypatch.setitem(sys.modules, "cachalot.settings", SimpleNamespace(cachalot_settings=settings))
    monkeypatch.setitem(sys.modules, "cachalot.utils", utils)
    is_installed = apps.is_installed
    monkeypatch.setattr(apps, "is_installed", lambda name: name == "cachalot" or is_installed(name))
    return settings
