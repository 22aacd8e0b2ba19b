"""Django's own tests of cache backends, on ours. To be run with a label of Django's `cache`: it uses its models."""

from __future__ import annotations

from typing import Any

from cache.tests import BaseCacheTests, caches_setting_for_tests  # type: ignore[import-not-found]
from django.core.cache import cache, caches
from django.test import TestCase, TransactionTestCase, override_settings, tag

DATABASES = {"default", "other"}


def settings(**options: Any) -> dict[str, dict[str, Any]]:
    """Limits are kept to the entry only by a cache that waits for its writes."""
    found: dict[str, dict[str, Any]] = caches_setting_for_tests(
        BACKEND="django_raftsqlite.cache.GroupCache", LOCATION="other"
    )
    for each in found.values():
        given = each.get("OPTIONS", {})
        each["OPTIONS"] = {**given, **options, **({"wait": True} if options and "MAX_ENTRIES" in given else {})}
    return found


class Tests(BaseCacheTests):  # type: ignore[misc]
    """Those that sleep for seconds are tagged."""

    databases = DATABASES

    test_expiration = tag("sleeps")(BaseCacheTests.test_expiration)
    test_forever_timeout = tag("sleeps")(BaseCacheTests.test_forever_timeout)
    test_set_many_expiration = tag("sleeps")(BaseCacheTests.test_set_many_expiration)
    test_touch = tag("sleeps")(BaseCacheTests.test_touch)

    def tearDown(self) -> None:
        super().tearDown()
        caches["prefix"].clear()  # which the others leave alone


@override_settings(CACHES=settings())
class GroupCacheTests(Tests, TestCase):
    """Writes are waited for while the group answers."""


@override_settings(CACHES=settings(wait="sessions"))
class QueuingGroupCacheTests(Tests, TestCase):
    """Most writes are sent, and not waited for."""


@override_settings(CACHES=settings(wait=True))
class WaitingGroupCacheTests(Tests, TestCase):
    """All are waited for."""


@override_settings(CACHES=settings(wait="sessions"))
class LastTests(TransactionTestCase):
    """After tests that commit, the nodes of a group are compared."""

    available_apps = ["cache"]
    databases = DATABASES

    def test_what_was_sent_counts_for_what_is_waited_for(self) -> None:
        cache.set("last", 1)
        self.assertEqual(cache.incr("last"), 2)
