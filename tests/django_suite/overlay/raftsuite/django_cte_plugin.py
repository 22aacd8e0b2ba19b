"""The rows for django-cte's tests, which the package creates through a hook of nose."""

from __future__ import annotations

import sys
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

sys.path.append(str(Path.cwd()))  # last, so that only the tests come from there
# This import sets Django up, so it must come before pytest-django does.
_setup = import_module("tests.django_setup")


@pytest.fixture(scope="session", autouse=True)
def _rows(django_db_setup: None, django_db_blocker: Any) -> None:
    with django_db_blocker.unblock():
        _setup.setup_data()
