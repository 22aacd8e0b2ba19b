"""The work of compiling a query grows with its size, and no faster."""

from __future__ import annotations

import cProfile
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from django.db.models import Case, F, Func, Q, Sum, Value, When
from django.db.models.functions import Coalesce, Concat, Greatest, Round
from django.db.utils import ConnectionHandler
from django.utils.connection import ConnectionProxy

from tests.support import setups

from .models import Item

NESTINGS: dict[str, tuple[str, Callable[[Any], Any]]] = {
    "integers": ("number", lambda inner: inner + F("number")),
    "decimals": ("price", lambda inner: inner + F("price")),
    "floats": ("ratio", lambda inner: inner * F("ratio")),
    "sums": ("price", lambda inner: inner + Sum("price")),
    "times": ("start", lambda inner: inner + timedelta(1)),
    "rounding": ("price", lambda inner: Round(inner, 2)),
    "choices": ("price", lambda inner: Coalesce(inner, "price")),
    "cases": ("number", lambda inner: Case(When(Q(number=1), then=2), default=inner)),
    "texts": ("name", lambda inner: Concat(inner, Value("a"))),
    "greatest": ("name", lambda inner: Greatest(inner, "code")),
    "documents": ("data", lambda inner: Coalesce(inner, "data")),
    "formulas": ("price", lambda inner: Func(inner, template="(%(expressions)s * 2)")),
}


@pytest.fixture
def connection(tmp_path: Any) -> Any:
    settings = {"ENGINE": "django_raftsqlite", "NAME": tmp_path / "unused", "OPTIONS": {**setups.POSTGRESQL}}
    return ConnectionHandler({"default": settings})["default"]


@pytest.mark.parametrize("name", NESTINGS)
def test_each_further_level_adds_the_same_number_of_calls(connection: Any, name: str) -> None:
    def calls(levels: int) -> int:
        column, nest = NESTINGS[name]
        node = F(column)
        for _ in range(levels):
            node = nest(node)
        compiler = Item.objects.values(x=node).order_by("x").query.get_compiler(connection=connection)
        with cProfile.Profile() as profile:
            compiler.as_sql()
        ours = (each for each in profile.getstats() if "django_raftsqlite" in getattr(each.code, "co_filename", ""))
        return sum(each.callcount for each in ours)

    _imports, small, middle, large = map(calls, (2, 12, 24, 36))
    assert large - middle <= 1.05 * (middle - small)


@pytest.mark.parametrize("name", NESTINGS)
def test_a_compiler_accepts_the_proxy_that_django_db_exports(connection: Any, name: str) -> None:
    column, nest = NESTINGS[name]
    query = Item.objects.filter(name__gt="a").values(x=nest(F(column))).order_by("x", "name").query
    proxy = ConnectionProxy({"default": connection}, "default")
    assert query.get_compiler(connection=proxy).as_sql() == query.get_compiler(connection=connection).as_sql()


def test_a_changed_node_gets_its_new_type(connection: Any) -> None:
    query = Item.objects.values(x=F("number") + F("number")).query
    assert "pg1_integer" in query.get_compiler(connection=connection).as_sql()[0]
    query.annotations["x"].rhs = query.resolve_ref("ratio")
    assert "pg1_float" in query.get_compiler(connection=connection).as_sql()[0]


@pytest.mark.parametrize("name", ["name", "parent"])
def test_a_converter_that_a_library_adds_to_a_simple_field_runs(connection: Any, monkeypatch: Any, name: str) -> None:
    field = Item._meta.get_field(name)
    monkeypatch.setattr(field, "from_db_value", print, raising=False)
    compiler = Item.objects.all().query.get_compiler(connection=connection)
    assert compiler.get_converters([field.cached_col]) == {0: ([print], field.cached_col)}


def test_a_librarys_sql_for_columns_stays_in_force(connection: Any, monkeypatch: Any) -> None:
    monkeypatch.setattr("django.db.models.expressions.Col.as_sql", lambda *_: ("theirs", []))
    assert "theirs" in Item.objects.all().query.get_compiler(connection=connection).as_sql()[0]
