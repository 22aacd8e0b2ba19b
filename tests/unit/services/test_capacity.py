"""The middleware of docs/capacity.md adds up the times from first write to COMMIT, and no other time."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest
from django.db import connection, transaction
from django.db.utils import ConnectionHandler
from django.test import RequestFactory

from django_raftsqlite.core.node.registry import close_node
from tests.queries.databases import as_default
from tests.support import setups
from tests.support.projects import block

BACKENDS = {
    "sqlite3": {"ENGINE": "django.db.backends.sqlite3"},
    **{name: {"ENGINE": "django_raftsqlite", "OPTIONS": {**each}} for name, each in setups.RECOMMENDED.items()},
}


@pytest.fixture(params=BACKENDS, autouse=True)
def _default(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[None]:
    handler = ConnectionHandler({"default": {**BACKENDS[request.param], "NAME": tmp_path / "db"}})
    with closing(handler["default"]) as own, as_default(own):
        own.cursor().execute('CREATE TABLE t ("update" integer)')
        yield
    close_node(tmp_path / "db")


def test_only_the_time_from_first_write_to_commit_counts(capsys: pytest.CaptureFixture[str]) -> None:
    names: dict[str, Any] = {}
    exec(block("capacity.md", "def time_writes"), names)
    milliseconds = [5000]
    names["perf_counter"] = lambda: sum(milliseconds) / 1000
    compute, execute = milliseconds.append, connection.cursor().execute
    locks = connection.features.has_select_for_update

    def page(_: object) -> None:
        with transaction.atomic():
            execute('SELECT "update" FROM t')
            compute(1000)

    def order(request: object) -> None:
        execute("INSERT INTO t VALUES (1)")
        with transaction.atomic():
            page(request)
            execute(f"SELECT * FROM t {connection.ops.for_update_sql()}" if locks else "DELETE FROM t")
            compute(100)
            execute("INSERT INTO t VALUES (2)")
            compute(20)
            transaction.on_commit(lambda: compute(1000))
        with suppress(ValueError), transaction.atomic():
            execute("delete from t")
            compute(3)
            raise ValueError

    for view in (page, order):
        names["time_writes"](view)(RequestFactory().get(f"/{view.__name__}"))
    assert capsys.readouterr().out == "/order wrote for 123 ms\n"
