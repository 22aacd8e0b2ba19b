"""A write calls the functions for PostgreSQL's answers only when every member has them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from django.db import NotSupportedError, models
from django.db.models import F
from django.db.utils import ConnectionHandler

from django_raftsqlite.common.protocols import POSTGRESQL_FUNCTIONS_SINCE, QUICK_REGEX_SINCE
from django_raftsqlite.node import api
from django_raftsqlite.node.registry import close_nodes
from tests.support.nodes import eventually

from .databases import as_default
from .test_constraints import model_of

Account = model_of({"balance": models.DecimalField(max_digits=10, decimal_places=2), "name": models.TextField()})


@contextmanager
def node_that_speaks(version: int, folder: Path) -> Iterator[Any]:
    options = {"compatibility": "postgresql", "timeout": 1 if version < 5 else 30}
    settings = {"ENGINE": "django_raftsqlite", "NAME": folder / "db.sqlite3", "OPTIONS": options}
    with pytest.MonkeyPatch.context() as patch, closing(ConnectionHandler({"default": settings})["default"]) as made:
        patch.setattr(api, "NEWEST", version)
        try:
            with as_default(made):
                yield made
        finally:
            made.close()
            close_nodes()


def value_of(connection: Any, sql: str) -> Any:
    with connection.cursor() as cursor:
        return cursor.execute(sql).fetchall()


def test_until_the_upgrade_ends_such_a_write_is_refused(tmp_path: Path) -> None:
    with node_that_speaks(POSTGRESQL_FUNCTIONS_SINCE - 1, tmp_path) as connection:
        with connection.schema_editor() as editor:
            editor.create_model(Account)
        eventually(lambda: value_of(connection, "SELECT version FROM _raftsqlite_protocol") == [(5,)], "protocol 5")
        Account.objects.create(balance=10, name="a")
        Account.objects.create(balance=10, name="A")
        assert Account.objects.filter(name__startswith="A").delete()[0] == 1  # this needs no function
        assert Account.objects.get(balance=F("balance") / 4 + Decimal("7.5"))  # nor may a read wait
        with pytest.raises(NotSupportedError, match="Start all members with this release"):
            Account.objects.update(balance=F("balance") / (F("id") + 3))
        with pytest.raises(NotSupportedError, match=r"calls pg1_lower\(\).*protocol version 6"):
            value_of(connection, f"CREATE INDEX folded ON {Account._meta.db_table} (PG1_LOWER(name))")
    with node_that_speaks(POSTGRESQL_FUNCTIONS_SINCE, tmp_path) as connection:
        eventually(lambda: value_of(connection, "SELECT version FROM _raftsqlite_protocol") == [(6,)], "protocol 6")
        Account.objects.update(balance=F("balance") / (F("id") + 3))
        assert Account.objects.get().balance == Decimal("2.50")


def test_a_new_clusters_first_write_waits_for_the_protocol(tmp_path: Path) -> None:
    with node_that_speaks(POSTGRESQL_FUNCTIONS_SINCE, tmp_path) as connection:
        value_of(connection, "CREATE TABLE t AS SELECT pg1_lower('É') AS a")
        assert value_of(connection, "SELECT a FROM t") == [("é",)]


def test_a_cluster_that_never_ran_the_previous_release_refuses_such_a_write(tmp_path: Path) -> None:
    with node_that_speaks(1, tmp_path) as connection, pytest.raises(NotSupportedError, match="Start all members"):
        value_of(connection, "CREATE TABLE t AS SELECT pg1_lower('É') AS a")


def test_a_write_uses_the_quicker_regular_expressions_only_when_all_members_have_them(tmp_path: Path) -> None:
    many = Account.objects.filter(name__regex="|".join(rf"\y{number}\y" for number in range(20)))
    with node_that_speaks(QUICK_REGEX_SINCE - 1, tmp_path) as connection:
        with connection.schema_editor() as editor:
            editor.create_model(Account)
        Account.objects.create(balance=10, name="café 19")
        assert many.count() == 1
        with pytest.raises(NotSupportedError, match=r"pg2_regex.*protocol version 7"):
            many.update(balance=2)
    with node_that_speaks(QUICK_REGEX_SINCE, tmp_path) as connection:
        eventually(lambda: value_of(connection, "SELECT version FROM _raftsqlite_protocol") == [(7,)], "protocol 7")
        assert many.update(balance=2) == 1
        rule = models.CheckConstraint(condition=models.Q(name__iregex=".*a"), name="rule")
        assert """pg1_regex("name", '.*a', 1)""" in rule.constraint_sql(Account, connection.schema_editor())
