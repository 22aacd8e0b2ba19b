"""The comparison with PostgreSQL notices what it should."""

from __future__ import annotations

from decimal import Decimal

import pytest
from django.db import connection

from .databases import Databases


@pytest.mark.parametrize("pair", [(1, 1.0), (1, True), (Decimal("1.0"), Decimal("1.00")), ([1, 2], [2, 1])])
def test_types_places_and_order_count(databases: Databases, pair: tuple[object, object]) -> None:
    with pytest.raises(AssertionError, match="PostgreSQL: "):
        databases.same(lambda: pair[connection.vendor == "sqlite"])


def test_a_mistake_in_a_test_is_no_answer(databases: Databases) -> None:
    with pytest.raises(ZeroDivisionError):
        databases.same(lambda: 1 / 0)
