"""Decimal fields with more digits than SQLite keeps."""

from __future__ import annotations

from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from django.db import DataError, models, transaction
from django.db.models import F

from .checked_projects import SWITCH, messages, site
from .databases import Databases, as_default
from .models import Model

QUOTIENT = Decimal("6.6666666666666667")


class Measure(Model):
    wide = models.DecimalField(max_digits=22, decimal_places=16, null=True)
    latitude = models.DecimalField(max_digits=18, decimal_places=16, null=True)
    money = models.DecimalField(max_digits=20, decimal_places=2, null=True)


@pytest.fixture
def measures(databases: Databases) -> Iterator[Any]:
    with as_default(databases.here):
        with databases.here.schema_editor() as editor:
            editor.create_model(Measure)
        yield Measure.objects
        with databases.here.schema_editor() as editor:
            editor.delete_model(Measure)


def test_a_float_is_stored_as_it_prints_by_every_kind_of_write(measures: Any) -> None:
    _, second, third = measures.bulk_create([Measure(wide=48.137154), Measure(), Measure()])
    second.wide = third.wide = 48.137154
    second.save()
    measures.bulk_update([third], ["wide"])
    assert [each.wide for each in measures.all()] == [Decimal("48.137154")] * 3


def test_a_float_is_the_default_of_a_new_column(databases: Databases) -> None:
    field = models.DecimalField(max_digits=22, decimal_places=16, default=48.137154, db_default=48.137154)
    editor = databases.here.schema_editor()
    field.model = Measure
    assert editor.effective_default(field) == 48.137154
    assert "48.137154" in str(editor.db_default_sql(field))


def test_a_float_is_rounded_and_found_as_on_postgresql(databases: Databases) -> None:
    def saved() -> Any:
        Measure.objects.create(latitude=48.137154, money=2.675)
        lookups = {"exact": 48.137154, "gte": 48.137154, "lte": 48.137154, "in": [1, 48.137154]}
        found = [Measure.objects.filter(**{f"latitude__{name}": value}).count() for name, value in lookups.items()]
        return found, Measure.objects.get().money

    assert databases.same(saved, Measure).value == [[1] * 4, Decimal("2.67")]


@pytest.mark.parametrize("third", [QUOTIENT, F("wide") * 20 / 3])
def test_a_long_quotient_is_refused_unless_the_option_rounds_it(
    databases: Databases, measures: Any, monkeypatch: Any, third: Any
) -> None:
    measures.create(wide=1)
    with pytest.raises(DataError, match="15 significant digits"), transaction.atomic():
        measures.update(wide=third)
    monkeypatch.setitem(databases.here.settings_dict["OPTIONS"], "round_decimals", True)
    measures.update(wide=third)
    assert str(measures.get(wide=QUOTIENT).wide) == "6.6666666666666700"
    with pytest.raises(DataError, match="overflow"):
        measures.update(wide=third * 10**7)
    measures.update(wide=1 / 3)
    assert str(measures.get().wide) == "0.3333333333333330"


def test_a_check_names_the_fields_in_which_a_third_does_not_fit(tmp_path: Path) -> None:
    fields = "".join(f"    p{n} = models.DecimalField(max_digits=32, decimal_places={n})\n" for n in (15, 16))
    project = site(tmp_path, f"class Portion(models.Model):\n{fields}")
    project.use("on", SWITCH)
    assert messages(project)["W060"].endswith(": shop.Portion.p16.")
    project.use("rounding", f'{SWITCH}\nDATABASES["default"]["OPTIONS"]["round_decimals"] = True')
    assert "W060" not in messages(project)
