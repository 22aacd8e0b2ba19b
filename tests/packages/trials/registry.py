"""What a trial consists of, and the helpers that several use."""

from __future__ import annotations

import io
import json
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from importlib import import_module
from pathlib import Path
from typing import Any, NamedTuple

from django.conf import settings
from django.core.management import call_command
from django.db import transaction
from django.urls import clear_url_caches


class Job(NamedTuple):
    """A package's main job. ``fill`` stores rows, and ``ask`` yields the answers that are compared."""

    ask: Callable[[], Iterator[object]]
    fill: Callable[[], object] | None = None


@dataclass(frozen=True)
class Trial:
    """A package's job, and what its project needs.

    - ``apps`` and ``settings`` are added for both databases, and ``on_postgresql`` only there.
    - ``files`` are written into the project.
    - ``is_copied`` also fills on PostgreSQL, and asks here after ``raft copy``.
    - ``keeps_state`` also fills on one machine of a cluster, and asks on another, which has its own disk.
    - ``apart`` installs the release in its own folder, with the releases ``beside`` it.
    """

    define: Callable[[Any], Job]
    apps: str = ""
    settings: str = ""
    on_postgresql: str = ""
    files: dict[str, str] = field(default_factory=dict)
    is_copied: bool = False
    keeps_state: bool = False
    apart: bool = False
    beside: tuple[str, ...] = ()


TRIALS: dict[str, Trial] = {}


def trial(package: str, apps: str = "", **more: Any) -> Callable[[Any], Any]:
    """Register a function as a package's trial."""

    def register(define: Callable[[Any], Job]) -> Callable[[Any], Job]:
        TRIALS[package] = Trial(define, apps, **more)
        return define

    return register


def names(rows: Iterable[Any]) -> list[str]:
    return [each.name for each in rows]


def refusal(action: Callable[[], object]) -> str | None:
    """Return the class of the error that an action raises in a transaction, or None."""
    try:
        with transaction.atomic():
            action()
    except Exception as error:
        return type(error).__name__
    return None


def output(*command: str) -> str:
    """Run a management command, and return what it printed."""
    printed = io.StringIO()
    call_command(*command, stdout=printed)
    return printed.getvalue()


def run_tasks() -> None:
    """Run the queued tasks of the project's worker."""
    output("db_worker", "--batch", "--no-reload", "--no-startup-delay")


def visitor(*patterns: Any) -> Any:
    """Add URLs to the project, and return a client for it."""
    from django.test import Client

    import_module(settings.ROOT_URLCONF).urlpatterns[:0] = patterns
    clear_url_caches()
    return Client(SERVER_NAME="localhost")


def keep(**values: object) -> None:
    """Note what a visitor takes from ``fill`` to ``ask``, such as a cookie. They may run on different machines."""
    Path("visitor.json").write_text(json.dumps(values))


def kept(name: str) -> Any:
    return json.loads(Path("visitor.json").read_text())[name]


def cookies_of(client: Any) -> dict[str, str]:
    return {name: cookie.value for name, cookie in client.cookies.items()}


def returning_visitor(*patterns: Any) -> Any:
    """Return a client with the ``cookies`` that were kept."""
    client = visitor(*patterns)
    client.cookies.load(kept("cookies"))
    return client
