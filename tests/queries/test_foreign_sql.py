"""A project's expression means what it means on PostgreSQL, unless it has SQL for SQLite."""

from __future__ import annotations

from decimal import Decimal as D
from typing import Any
from uuid import UUID

import pytest
from django.db import models
from django.db.models import F, Func, Sum, TextField, Window
from django.db.models.functions import Cast, Round

from .databases import Databases
from .declared import model_of

Ticket = model_of(
    {
        "token": models.UUIDField(default=UUID(int=255)),
        "price": models.DecimalField(max_digits=8, decimal_places=2, default=D(10)),
        "whole": models.DecimalField(max_digits=8, decimal_places=0, default=D(10)),
        "seats": models.IntegerField(default=3),
        "paid": models.BooleanField(default=True),
    }
)


def _answers(databases: Databases, expression: Any) -> Any:
    return databases.answers(lambda: (Ticket.objects.create().pk, Ticket.objects.values_list(expression)), Ticket)


class Half(Func):
    template = "(%(expressions)s * 1)"

    def as_postgresql(self, compiler: Any, connection: Any) -> Any:
        return self.as_sql(compiler, connection, template="(%(expressions)s / 2)")


class DoubledSum(Sum):
    def as_postgresql(self, compiler: Any, connection: Any) -> Any:
        return self.as_sql(compiler, connection, template="%(function)s(2 * %(expressions)s)")


class Differs(models.Lookup):
    def as_sql(self, compiler: Any, connection: Any) -> Any:
        return f"{self.process_lhs(compiler, connection)[0]} <> 3", []

    def as_postgresql(self, compiler: Any, connection: Any) -> Any:
        return f"{self.process_lhs(compiler, connection)[0]} IS DISTINCT FROM 3", []


@pytest.mark.parametrize(
    "expression",
    [
        Half("seats"),
        Round(Half("price") * F("price"), 2),
        Func(Half("price"), template="ROUND(%(expressions)s * 2, 1)"),
        DoubledSum("price") / 3,
        Window(DoubledSum("price")),
        Differs(F("seats"), 3),
    ],
    ids=str,
)
def test_sql_only_for_postgresql_runs_wherever_it_stands(databases: Databases, expression: Any) -> None:
    theirs, ours = _answers(databases, expression)
    assert (ours, ours.error) == (theirs, None)


def test_a_class_with_sql_for_both_databases_passes(databases: Databases) -> None:
    portable = type("Portable", (Half,), {"as_sqlite": Half.as_postgresql})
    alias = type("Alias", (Half,), {"as_postgresql": Func.as_sql})
    for each in (portable, alias):
        theirs, ours = _answers(databases, each("seats"))
        assert (ours, ours.error) == (theirs, None)


def test_a_method_for_sqlite_wins_over_one_for_postgresql(databases: Databases) -> None:
    library: Any = type("Library", (Func,), {"function": "ABS", "as_postgresql": Half.as_postgresql})
    assert _answers(databases, library("seats"))[1].value == [1, [[1]]]
    library.as_sqlite = library.as_sql
    assert _answers(databases, library("seats"))[1].value == [1, [[3]]]


def _text(column: Any, template: str) -> Any:
    return Func(column, template=template.replace("$", "%(expressions)s"), output_field=TextField())


class Labelled(Func):
    output_field = TextField()

    def as_sql(self, compiler: Any, connection: Any) -> Any:
        return super().as_sql(compiler, connection, template="'#' || %(expressions)s")


class HasHyphen(models.Lookup):
    prepare_rhs = False

    def as_sql(self, compiler: Any, connection: Any) -> Any:
        return f"CAST({self.process_lhs(compiler, connection)[0]} AS TEXT) LIKE %s", ["%-%"]


@pytest.mark.parametrize(
    "expression",
    [
        _text("token", "CAST($ AS varchar(36))"),
        _text("token", "upper(CAST(COALESCE($, NULL) AS TEXT))"),
        _text("price", "($ * 2) || ' EUR'"),
        _text("price", "'EUR ' || CASE WHEN 1 = 1 THEN $ END"),
        Func("seats", "paid", function="CONCAT", output_field=TextField()),
        Labelled("token"),
        HasHyphen(F("token"), 1),
        _text(Cast("token", TextField()), "'#' || $"),
        _text("token", "REPLACE(CAST($ AS TEXT), '-', '')"),
        _text("whole", "$ || ' EUR'"),
        _text("paid", "CASE WHEN $ THEN 'paid' ELSE 'open' END || '!'"),
        _text("price", "CAST($ AS INTEGER) || ' EUR'"),
        _text("price", "CASE WHEN $ > 5 THEN '|| CAST(' END"),
        Labelled("seats"),
    ],
    ids=str,
)
def test_a_template_spells_a_value_as_postgresql_does(databases: Databases, expression: Any) -> None:
    theirs, ours = _answers(databases, expression)
    assert (ours, ours.error) == (theirs, None)


def test_a_class_with_sql_for_sqlite_chooses_its_own_text(databases: Databases) -> None:
    stored = type("Stored", (Labelled,), {"as_sqlite": Labelled.as_sql})
    assert _answers(databases, stored("token"))[1].value == [1, [["#" + UUID(int=255).hex]]]
