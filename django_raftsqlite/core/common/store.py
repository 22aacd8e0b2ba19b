"""A bounded cache for results that are computed from texts, such as parsed SQL."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import Generic, TypeVar

_T = TypeVar("_T")


class Store(Generic[_T]):
    """A cache whose entries may stand for ``most_characters`` characters of text in all. It is emptied when full.

    Any thread may use it without a lock. A race only repeats some work, or miscounts a little.
    """

    def __init__(self, most_characters: int) -> None:
        self._most = most_characters
        self._characters = 0
        self._values: dict[Hashable, _T] = {}
        self.get: Callable[[Hashable], _T | None] = self._values.get

    def put(self, key: Hashable, value: _T, characters: int) -> None:
        size = characters + 200  # so that short texts count for their overhead too
        if size > self._most:
            return
        if self._characters + size > self._most:
            self.clear()
        self._characters += size
        self._values[key] = value

    def clear(self) -> None:
        self._values.clear()
        self._characters = 0

    def __len__(self) -> int:
        return len(self._values)
