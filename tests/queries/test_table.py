"""Each of Django's expressions has a mark for each type, and each mark agrees with PostgreSQL."""

from __future__ import annotations

from typing import Any

import django
import pytest
from django.db import NotSupportedError, ProgrammingError, models
from django.db.models import F, Func, Value
from django.db.models.functions import Abs, Length, Lower, Round, Upper
from django.db.models.sql import Query

from django_raftsqlite.backend.postgresql import marks, table
from django_raftsqlite.backend.postgresql.table import KINDS, OPERATIONS, Mark

from .cases import EQUAL, FAILURE, Case, Outcome, Runner
from .cells import COLUMNS, Operation, djangos_classes, operations
from .databases import Databases
from .differences import is_listed_refusal
from .features.table import SYMBOLS
from .grammar import BASE, Template, Tree
from .models import Item

pytestmark = pytest.mark.filterwarnings("ignore")

ONLY_HERE = {
    **dict.fromkeys(("Min", "Max"), "boolean binary uuid json"),
    **dict.fromkeys(("KeyTransform", "KeyTextTransform", "DataContains", "ContainedBy"), "text"),
    **dict.fromkeys(("HasKey", "HasKeys", "HasAnyKeys", "HasKeyOrArrayIndex"), "text"),
}
"""The cells that PostgreSQL 15 lacks, and that have only one meaning. Packages use them on SQLite."""
NEWER = {"AnyValue": 16, "UUID7": 18}
"""The first version of PostgreSQL that has a function."""


@pytest.fixture(scope="module")
def runner(databases: Databases) -> Runner:
    return Runner(databases)


def test_each_class_of_django_has_a_row() -> None:
    assert [name for package, name in djangos_classes() if name not in OPERATIONS[package]] == []


def test_each_row_has_a_mark_for_each_type_and_each_type_has_operands() -> None:
    rows = [row for rows in OPERATIONS.values() for row in rows.values() if row is not None]
    assert all(list(row.marks) == list(KINDS) for row in (*rows, table.AS_TEXT, table.COPY, table.SWITCH))
    assert COLUMNS.keys() == SYMBOLS.keys() == KINDS.keys()


def test_each_field_of_django_has_a_type() -> None:
    fields = (getattr(models, name) for name in models.__all__ if name.endswith("Field"))
    columns = (each for each in fields if each.__module__.endswith(("fields", "json", "files")))
    internal = {each().get_internal_type() for each in columns}
    known = {name for kind in KINDS.values() for name in kind.fields.split()}
    assert internal - known == {"Field", "IPAddressField"}  # only old migrations have the second


def _outcome(runner: Runner, code: str) -> Outcome:
    return runner.run(Case(0, Tree(Template(BASE, "any.query", code, 1, leaf=True))))


def _agrees(outcome: Outcome, name: str, kind: str, mark: Mark) -> bool:
    theirs = outcome.expected.error
    ours = outcome.seen.error
    if mark is Mark.REFUSE:  # Django itself rejects some types, on both databases
        is_refused = isinstance(ours, NotSupportedError) or (ours is not None and outcome.seen == outcome.expected)
        return is_refused and (theirs is not None or is_listed_refusal(ours))
    if kind in ONLY_HERE.get(name, "").split():
        return not isinstance(ours, NotSupportedError)
    if isinstance(theirs, ProgrammingError | NotSupportedError):
        return isinstance(ours, NotSupportedError)  # a translation refuses this operator or cast
    return outcome.kind != FAILURE and (theirs is None or type(theirs).__module__ == "django.db.utils")


@pytest.mark.parametrize("operation", list(operations()), ids=lambda each: each.node_class.__name__)
def test_each_cell_agrees_with_postgresql(runner: Runner, monkeypatch: Any, operation: Operation) -> None:
    name = operation.node_class.__name__
    asked = set()
    row_of = marks.row_of
    monkeypatch.setattr(marks, "row_of", lambda node_class: asked.add(node_class) or row_of(node_class))
    is_known = runner.databases.postgresql.pg_version // 10_000 >= NEWER.get(name, 0)
    wrong = []
    for kind, column in COLUMNS.items() if "{0}" in operation.sample else ():
        model = "Bag" if kind == "array" else "Item"
        other = f"Subquery({model}.objects.filter(id=2).values(s={column}))"
        outcome = _outcome(runner, operation.query(column, other, model))
        if not (_agrees(outcome, name, kind, operation.row.marks[kind]) if is_known else not outcome.seen.error):
            wrong.append(f"{kind}: {outcome.expected!r:.200}, but here {outcome.seen!r:.200}")
    assert not wrong, "\n".join(wrong)
    if "{0}" not in operation.sample:
        outcome = _outcome(runner, operation.query())
        assert outcome.kind == EQUAL or not is_known, runner.describe(outcome)
    is_replaced = operation.node_class is models.Subquery and django.VERSION >= (6, 0)  # by its query
    assert (Query if is_replaced else operation.node_class) in asked


@pytest.mark.parametrize("template", ["CAST(%(expressions)s AS TEXT)", "'#' || %(expressions)s"])
@pytest.mark.parametrize("kind", KINDS)
def test_a_template_makes_postgresqls_text(runner: Runner, kind: str, template: str) -> None:
    model = "Bag" if kind == "array" else "Item"
    call = f"Func({COLUMNS[kind]}, template={template!r}, output_field=TextField())"
    outcome = _outcome(runner, f"{model}.objects.order_by('id').values_list({call})")
    assert outcome.seen == outcome.expected


@pytest.mark.parametrize(
    "expression",
    [
        "TruncDate('day', tzinfo=ZoneInfo('America/New_York'))",
        "JSONArray(ExpressionWrapper(F('day') + F('length'), DateField()), Value(2.0))",
    ],
)
def test_a_date_beside_a_datetime_is_converted_as_on_postgresql(runner: Runner, expression: str) -> None:
    assert _outcome(runner, f"Item.objects.order_by('id').values_list({expression})").kind == EQUAL


def _sql(databases: Databases, expression: Any) -> str:
    return Item.objects.values(x=expression).query.get_compiler(connection=databases.here).as_sql()[0]


def test_a_class_of_a_newer_django_is_refused_until_it_has_a_row(databases: Databases) -> None:
    newer = type("Soundex", (Func,), {"__module__": "django.db.models.functions.text", "function": "lower"})
    with pytest.raises(NotSupportedError, match="Soundex is not supported"):
        _sql(databases, newer("name"))


def test_a_cell_whose_translation_is_missing_is_refused(databases: Databases, monkeypatch: Any) -> None:
    monkeypatch.setattr(marks, "translations_of", lambda _: ())
    with pytest.raises(NotSupportedError, match="Upper on the type text"):
        _sql(databases, Upper("name"))


def test_a_cell_with_the_same_answer_asks_no_translation(databases: Databases, monkeypatch: Any) -> None:
    monkeypatch.setattr(marks, "translations_of", lambda _: [lambda *_: ("translated", [])])
    assert "ABS(" in _sql(databases, Abs("ratio"))
    assert "translated" in _sql(databases, Abs("number"))


@pytest.mark.parametrize(
    "expression",
    [
        Length("token"),
        Round(Abs("name", output_field=models.DecimalField()) * F("price"), 2),
        models.ExpressionWrapper(F("name") + Value("x"), models.TextField()),
        models.expressions.CombinedExpression(F("blob"), "||", Value("."), models.TextField()),
        type("Shouting", (Upper,), {"lookup_name": "shouting"})("flag"),
    ],
    ids=str,
)
def test_a_type_that_postgresql_rejects_is_refused_with_advice(databases: Databases, expression: Any) -> None:
    with pytest.raises(NotSupportedError, match=r"on the type .* Use Cast\(\)"):
        _sql(databases, expression)


def test_the_guessed_type_of_a_projects_function_refuses_nothing(databases: Databases) -> None:
    seconds = Func("start", function="unixepoch")
    within = models.Subquery(Item.objects.values(s=seconds)[:1])
    assert all("unixepoch" in _sql(databases, Abs(each)) for each in (seconds, within))


def test_an_index_keeps_the_sql_of_a_cell_that_queries_refuse(databases: Databases) -> None:
    index = models.Index(Lower("token"), name="lower_token")
    assert 'pg1_lower("token")' in str(index.create_sql(Item, databases.here.schema_editor()))
