"""The features of Django 6.1 work in both setups. ``tests/versions`` runs this file on that release."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from decimal import Decimal as D
from typing import Any

import django
import pytest
from django.db import DataError, OperationalError, connection, models, transaction
from django.db.models import F, Max, Sum, functions
from django.test.utils import isolate_apps

pytestmark = [
    pytest.mark.setups("postgresql", "sqlite"),
    pytest.mark.may_skip,
    pytest.mark.skipif(django.VERSION < (6, 1), reason="needs Django 6.1"),
]


@pytest.fixture
def create(database: None) -> Iterator[Any]:
    """Yield a function that makes a model and its table, and returns the model's manager."""
    made = []

    def manager(name: str, **fields: Any) -> Any:
        meta = type("Meta", (), {"app_label": "django_raftsqlite"})
        made.append(type(name, (models.Model,), {"__module__": __name__, "Meta": meta, **fields}))
        with connection.schema_editor() as editor:
            editor.create_model(made[-1])
        return made[-1].objects

    with isolate_apps("django_raftsqlite"):
        yield manager
        with connection.schema_editor() as editor:
            for model in reversed(made):
                editor.delete_model(model)


def test_a_decimal_without_sizes_keeps_its_value(create: Any) -> None:
    readings = create("Reading", value=models.DecimalField()).order_by("id")
    values = [D("2.5"), D(3), D("0.1"), D("48.13715412345678"), D("-12345678901234567"), D("1e-30"), D("1e30")]
    for each in values:
        assert readings.get(id=readings.create(value=each).id, value=each).value == each
    readings.update(value=F("value") * 1)
    assert list(readings.values_list("value", flat=True)) == values
    short = readings.filter(value__range=(D("0.01"), 100))
    assert short.aggregate(sum=Sum("value"), most=Max("value")) == {"sum": sum(values[:4]), "most": values[3]}
    with pytest.raises(DataError, match="cannot be stored exactly"):
        readings.create(value=D(1) / 3)


@pytest.mark.skipif(sys.version_info < (3, 14), reason="needs Python 3.14")
def test_keys_from_uuid7_are_in_the_order_of_their_rows(create: Any) -> None:
    key = models.UUIDField(primary_key=True, db_default=functions.UUID7())
    lines = create("Line", id=key, number=models.IntegerField())
    made = lines.bulk_create(lines.model(number=number) for number in range(100))
    made += lines.bulk_create(lines.model(id=functions.UUID7(), number=number) for number in range(100, 200))
    with transaction.atomic():
        made += [lines.create(number=number) for number in range(200, 250)]
    assert list(lines.order_by("id").values_list("id", "number")) == [(each.id, each.number) for each in made]
    assert {each.id.version for each in made} == {7}


def _chain(revisions: Any, first: int, count: int, **fields: Any) -> None:
    ids = range(first, first + count)
    revisions.bulk_create(revisions.model(id=n, previous_id=n - 1 if n > first else None, **fields) for n in ids)


def _revisions(create: Any, **fields: Any) -> Any:
    return create("Revision", previous=models.OneToOneField("self", models.DB_CASCADE, null=True), **fields)


def test_a_cascade_follows_a_chain_of_any_length(create: Any) -> None:
    revisions = _revisions(create)
    _chain(revisions, 1, 1200)
    with transaction.atomic():
        assert revisions.get(id=3).delete()[0] == 1
    assert revisions.count() == 2


def test_a_cascade_from_another_table_follows_a_long_chain(create: Any) -> None:
    pages = create("Page")
    revisions = _revisions(create, page=models.ForeignKey(pages.model, models.DB_CASCADE))
    _chain(revisions, 1, 2500, page=(page := pages.create()))
    _chain(revisions, 3001, 3, page=pages.create())
    assert page.delete()[0] == 1
    assert (pages.count(), revisions.count()) == (1, 3)


def test_a_delete_counts_as_the_setups_database_does(create: Any) -> None:
    revisions = _revisions(create)
    _chain(revisions, 1, 7)
    assert revisions.filter(id__gt=9).delete()[0] == 0
    assert revisions.filter(id__range=(2, 6)).delete()[0] == {"postgresql": 5, "sqlite": 1}[connection.compatibility]
    assert revisions.count() == 1


def test_a_chain_that_sqlite_cannot_follow_names_the_limit_and_the_cure(create: Any) -> None:
    revisions = _revisions(create)
    _chain(revisions, 1, 1100)
    with pytest.raises(OperationalError, match=r"1,000 .* from its end"), connection.cursor() as cursor:
        cursor.execute(f"DELETE FROM {revisions.model._meta.db_table} WHERE id = 1")
    revisions.filter(id=1).update(previous=1100)
    with pytest.raises(OperationalError, match=r"1,000 .* ring"):
        revisions.filter(id=1).delete()
    assert revisions.count() == 1100
