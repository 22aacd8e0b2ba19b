"""Puts GroupStorage in the place of the storages that Django's own tests use."""

from __future__ import annotations

import unittest
from typing import Any

from django.core.files import storage

from django_raftsqlite.storage import GroupStorage
from raftsuite import runner


class StandIn(GroupStorage):
    """Takes the arguments of Django's own storages. All locations are one, which is emptied before each test."""

    OS_OPEN_FLAGS = 0  # Django 5.2's tests read it when they are imported

    def __init__(self, location: Any = None, base_url: Any = None, allow_overwrite: bool = False, **_: Any) -> None:
        super().__init__(base_url=base_url, allow_overwrite=allow_overwrite)


class EmptyingResult(unittest.TextTestResult):
    """Deletes all files before each test."""

    def startTest(self, test: unittest.TestCase) -> None:
        store = GroupStorage().store
        for entry in store.below(""):
            store.delete(entry.name)
        super().startTest(test)


class Runner(runner.Runner):
    """Runs the tests of FileSystemStorage and InMemoryStorage on GroupStorage."""

    def get_resultclass(self) -> Any:
        return EmptyingResult


storage.FileSystemStorage = storage.InMemoryStorage = StandIn  # type: ignore[misc,assignment]
