"""PostgreSQL and one node with ``"compatibility": "postgresql"``, either of which can be the default database."""

from __future__ import annotations

import importlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any
from unittest.mock import patch

from django.apps import apps
from django.db import connections, transaction
from django.db.models import QuerySet
from django.db.utils import ConnectionHandler
from django.test.utils import modify_settings, override_settings

from django_raftsqlite.backend.consistency import used_databases
from django_raftsqlite.core.node import api
from django_raftsqlite.core.node.registry import close_nodes
from tests.support.postgresql import running_postgresql
from tests.support.scratch import scratch_folder

if not apps.ready:  # one process has one set of settings, so these must be those of the other tests
    importlib.import_module("tests.unit.conftest")


@dataclass(frozen=True)
class Answer:
    """A result, or an error. Two answers are equal if their values, types and decimal places are."""

    text: str
    value: Any = field(default=None, compare=False)
    error: Exception | None = field(default=None, compare=False)

    def __repr__(self) -> str:
        return self.text if self.error is None else f"{self.text}: {' '.join(str(self.error).split())[:200]}"


def answer_of(function: Callable[[], Any]) -> Answer:
    """Call a function, and evaluate the querysets in its result."""
    try:
        value = _plain(function())
    except Exception as error:
        return Answer(f"raises {type(error).__name__}", error=error)
    return Answer(repr(value), value)


class _Moment(datetime):
    """A datetime whose text does not depend on the class of its time zone."""

    def __repr__(self) -> str:
        return f"datetime({self.isoformat(' ')})"


def _plain(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _plain(each) for key, each in value.items()}
    if isinstance(value, list | tuple | QuerySet):
        return [_plain(each) for each in value]
    if isinstance(value, datetime):
        return _Moment.combine(value.date(), value.timetz())
    return bytes(value) if isinstance(value, memoryview) else value


@contextmanager
def as_default(connection: Any) -> Iterator[None]:
    """Make a connection this thread's default database."""
    before = connections["default"]
    connections["default"] = connection
    used_databases.pop("default", None)  # the package remembers an alias's node, and PostgreSQL has none
    try:
        yield
    finally:
        connections["default"] = before


@dataclass
class Databases:
    """The two connections."""

    postgresql: Any
    here: Any

    def __iter__(self) -> Iterator[Any]:
        return iter((self.postgresql, self.here))

    def answers(self, function: Callable[[], Any], *models: Any) -> tuple[Answer, Answer]:
        """Return a function's answers on PostgreSQL and here. The models' tables exist only during each call."""
        found = []
        for connection in self:
            with as_default(connection), _tables(connection, models):
                found.append(answer_of(function))
        return found[0], found[1]

    def same(self, function: Callable[[], Any], *models: Any) -> Answer:
        """Assert that a function gives the same answer on both databases, and return that answer.

        An error counts as an answer only if it is a database's, so that a mistake in the test does not pass.
        """
        expected, seen = self.answers(function, *models)
        if expected.error is not None and type(expected.error).__module__ != "django.db.utils":
            raise expected.error
        if seen != expected:
            raise AssertionError(f"\nPostgreSQL: {expected}\nhere:       {seen}") from seen.error
        return seen


@contextmanager
def _tables(connection: Any, models: tuple[Any, ...]) -> Iterator[None]:
    with connection.schema_editor() as editor:
        for model in models:
            editor.create_model(model)
    try:
        yield
    finally:
        with connection.schema_editor() as editor:
            for model in reversed(models):
                editor.delete_model(model)


@contextmanager
def rolled_back() -> Iterator[None]:
    """Undo what the block writes to the default database."""
    with transaction.atomic():
        yield
        transaction.set_rollback(True)


@contextmanager
def running_databases(collation: str | None = None) -> Iterator[Databases]:
    """Run both databases, which are empty, until the block ends. ``collation`` is the value of that option."""
    with ExitStack() as stack:
        stack.enter_context(override_settings(USE_TZ=True, TIME_ZONE="UTC", DEBUG=False, DATABASE_ROUTERS=[]))
        stack.enter_context(modify_settings(INSTALLED_APPS={"append": ["django.contrib.postgres", "tests.queries"]}))
        server = stack.enter_context(running_postgresql())
        theirs = server.new_database(locale=f"{collation or 'C'}.UTF-8")
        theirs["OPTIONS"] = {"options": "-c synchronous_commit=off -c jit=off"}
        folder = stack.enter_context(scratch_folder())
        stack.callback(close_nodes)
        ours = {
            "ENGINE": "django_raftsqlite",
            "NAME": folder / "db.sqlite3",
            "OPTIONS": {"compatibility": "postgresql", "collation": collation},
        }
        databases = Databases(*(ConnectionHandler({"default": each})["default"] for each in (theirs, ours)))
        for connection in databases:
            stack.callback(connection.close)
        yield databases


@contextmanager
def node_that_speaks(version: int, folder: Path) -> Iterator[Any]:
    options = {"compatibility": "postgresql"}
    settings = {"ENGINE": "django_raftsqlite", "NAME": folder / "db.sqlite3", "OPTIONS": options}
    with patch.object(api, "NEWEST", version), closing(ConnectionHandler({"default": settings})["default"]) as made:
        try:
            with as_default(made):
                yield made
        finally:
            made.close()
            close_nodes()


def value_of(connection: Any, sql: str) -> Any:
    with connection.cursor() as cursor:
        return cursor.execute(sql).fetchall()
