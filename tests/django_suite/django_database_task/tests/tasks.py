"""The tasks that django-database-task's tests import, written from what those tests expect of them."""

from __future__ import annotations

import signal
import time
from typing import Any

from django.tasks import task
from django_database_task.shutdown import is_shutdown_requested

counting_task_runs: list[int] = []
recorded_sigterm_handler: Any = None


@task
def simple_task(x: int, y: int) -> int:
    return x + y


@task
async def async_task(x: int, y: int) -> int:
    return x + y


@task
def failing_task() -> None:
    raise ValueError("on purpose")


@task
async def async_failing_task() -> None:
    raise ValueError("on purpose")


@task(takes_context=True)
def context_task(context: Any) -> Any:
    return context.task_result.id


@task
def counting_task() -> None:
    counting_task_runs.append(1)


@task
def dict_task(data: Any) -> Any:
    return data


@task(priority=10)
def high_priority_task() -> None: ...


@task(priority=-10)
def low_priority_task() -> None: ...


@task(queue_name="special")
def special_queue_task() -> None: ...


@task
def slow_task(seconds: float) -> None:
    time.sleep(seconds)


@task
def record_sigterm_handler_task() -> None:
    global recorded_sigterm_handler  # noqa: PLW0603 - the tests read it there
    recorded_sigterm_handler = signal.getsignal(signal.SIGTERM)


@task
def shutdown_signal_task(signal_name: str = "SIGTERM") -> str:
    signal.raise_signal(signal.Signals[signal_name])
    return f"sent {signal_name}"


@task
def shutdown_aware_task(iterations: int) -> int:
    signal.raise_signal(signal.SIGTERM)
    return 0 if is_shutdown_requested() else iterations
