"""The fixture ``databases``: ``databases.same(function, *models)`` compares a function's answers."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from .databases import Databases, running_databases


@pytest.fixture(scope="module")
def databases() -> Iterator[Databases]:
    with running_databases() as running:
        yield running
