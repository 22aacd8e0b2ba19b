"""A process of the shop. It runs the functions that its standard input names, and prints their results."""

from __future__ import annotations

import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor

import django

django.setup()

from django.db.models import F  # noqa: E402

from ..common.requests import answer_requests  # noqa: E402
from .cases import CASES, SIZES, Steps  # noqa: E402
from .rows import empty  # noqa: E402
from .shop.models import Counter  # noqa: E402

_prepared: list[Steps] = []
_writing: list[Future[float]] = []
_stopping = threading.Event()
_pool = ThreadPoolExecutor(1)


def sizes() -> dict[str, tuple[int, ...]]:
    return SIZES


def prepare(name: str, size: int) -> None:
    empty()
    steps = CASES[name](size)
    next(steps)
    _prepared.append(steps)


def run() -> tuple[float, str]:
    """Return the seconds and the answer of the prepared case."""
    began = time.perf_counter()
    answer = repr(next(_prepared.pop()))
    return time.perf_counter() - began, answer


def start_writing() -> None:
    """Update a row of another table ten times a second."""
    _stopping.clear()
    _writing.append(_pool.submit(_keep_writing, _pool.submit(Counter.objects.create).result().pk))


def stop_writing() -> float:
    """Return the seconds of the longest update."""
    _stopping.set()
    return _writing.pop().result()


def _keep_writing(pk: int) -> float:
    longest = 0.0
    while not _stopping.wait(0.1):
        began = time.perf_counter()
        Counter.objects.filter(pk=pk).update(n=F("n") + 1)
        longest = max(longest, time.perf_counter() - began)
    return longest


if __name__ == "__main__":
    answer_requests(globals(), _stopping)
