"""Runs a function inside one of Django's test cases."""

from __future__ import annotations

import unittest
from collections.abc import Callable

from django.test import SimpleTestCase


def run_as_test(base: type[SimpleTestCase], body: Callable[[], object]) -> None:
    """Run a function as a test of Django's."""

    class Case(base):  # type: ignore[misc, valid-type]
        def test(self) -> None:
            body()

    result = unittest.TestResult()
    unittest.defaultTestLoader.loadTestsFromTestCase(Case).run(result)
    assert [text for _, text in result.errors + result.failures] == []
