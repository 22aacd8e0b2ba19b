"""Django's own tests of cache backends, on ours. To be run with a label of Django's `cache`: it uses its models."""

from __future__ import annotations

from cache.tests import BaseCacheTests, caches_setting_for_tests  # type: ignore[import-not-found]
from django.core.cache import cache, caches
from django.test import TestCase, TransactionTestCase, override_settings, tag

DATABASES = {"default", "other"}
CACHES = caches_setting_for_tests(BACKEND="django_raftsqlite.cache.GroupCache", LOCATION="other")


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


@override_settings(CACHES=CACHES)
class GroupCacheTests(Tests, TestCase):
    """Django's tests, within a TestCase's transactions."""


@override_settings(CACHES=CACHES)
class LastTests(TransactionTestCase):
    """After tests that commit, the nodes of a group are compared."""

    available_apps = ["cache"]
    databases = DATABASES

    def test_a_value_can_be_increased(self) -> None:
        cache.set("last", 1)
        self.assertEqual(cache.incr("last"), 2)
