"""Runs django-q2's tests, most of which were written for its Redis broker, on its ORM broker.

``test_recycle`` fails with either engine: it counts queries, and this broker adds its own.
"""

from __future__ import annotations

import pytest
from django.core.cache import cache

OTHER_BROKERS = {"test_redis", "test_custom", "test_ironmq", "test_sqs", "test_mongo"}


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if item.name in OTHER_BROKERS:
            item.add_marker(pytest.mark.skip(reason="needs the server of another broker"))
        # A cluster's processes see a task only when it is committed.
        item.add_marker(pytest.mark.django_db(transaction=True), append=False)


@pytest.fixture(autouse=True)
def _empty_cache() -> None:
    """This broker keeps a cluster's statistics in the cache, where the next test would find them."""
    cache.clear()
