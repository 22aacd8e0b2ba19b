"""Where PostgreSQL uses an index or stops early, the work here does not grow with the table either."""

from __future__ import annotations

from contextlib import closing
from datetime import date, timedelta

import apsw
import pytest
from django.db import connection, models
from django.db.models import Count, Exists, Max, Min, OuterRef, Q, Sum
from django.db.models.functions import Upper
from django.test.utils import CaptureQueriesContext

from .databases import as_default
from .declared import model_of
from .features.plans import IndexedTicket, PlainTicket

ROWS = 4000


@pytest.fixture(scope="module")
def steps(databases):
    """A function that runs ORM code, and returns the number of SQLite's instructions for its one query."""

    def count(ask, model):
        with as_default(databases.here), CaptureQueriesContext(databases.here) as queries:
            assert list(ask(model.objects))
        (query,), ticks = queries, []
        with closing(apsw.Connection(str(databases.here.settings_dict["NAME"]), apsw.SQLITE_OPEN_READONLY)) as file:
            file.create_scalar_function("pg1_upper", str.upper, deterministic=True)
            file.execute("SELECT * FROM sqlite_schema").fetchall()
            file.set_progress_handler(lambda: ticks.append(10) or False, 10)
            file.execute(query["sql"]).fetchall()
        return sum(ticks)

    with as_default(databases.here):
        for model in (IndexedTicket, PlainTicket):
            with connection.schema_editor() as editor:
                editor.create_model(model)
            model.objects.bulk_create(
                model(
                    id=n,
                    previous_id=n // 3 + 1,
                    done=n % 900 > 0,
                    urgent=n % 1000 == 0,
                    title=f"é{n}",
                    level=n // 4,
                    cost=n % 997,
                    due=date(2020, 1, 1) + timedelta(n),
                )
                for n in range(1, ROWS + 1)
            )
        connection.cursor().execute("ANALYZE")
    return count


CASES = {
    "true": lambda rows: rows.filter(urgent=True),
    "false": lambda rows: rows.filter(done=False),
    "excluded": lambda rows: rows.exclude(done=True),
    "either": lambda rows: rows.filter(Q(urgent=True) | Q(level=5)),
    "joined boolean": lambda rows: rows.filter(previous__urgent=True),
    "iexact": lambda rows: rows.filter(title__iexact="É77"),
    "istartswith": lambda rows: rows.filter(title__istartswith="É377"),
    "extremes": lambda rows: rows.aggregate(Min("level"), Max("level"), Max("title")),
    "filtered extremes": lambda rows: rows.filter(done=True).aggregate(Min("due"), Max("due")),
    "annotated": lambda rows: rows.annotate(n=Sum("later__level")).order_by("-pk")[:5],
    "with relations": lambda rows: rows.select_related("previous").annotate(n=Count("later")).order_by("-pk")[:5],
    "with expressions": lambda rows: rows.annotate(u=Upper("title"), n=Count("later")).order_by("pk")[:5],
    "in another order": lambda rows: rows.filter(done=True).annotate(n=Count("later")).order_by("-due")[:5],
    "distinct": lambda rows: rows.order_by("level", "-due").distinct("level")[:5],
    "filtered distinct": lambda rows: rows.filter(cost__gt=1).order_by("-level", "cost").distinct("level")[2:5],
    "two keys": lambda rows: rows.order_by("previous_id", "cost").distinct("previous_id", "cost")[:5],
}


@pytest.mark.parametrize("name", CASES)
def test_an_index_spares_a_query_the_other_rows(steps, name):
    assert steps(CASES[name], IndexedTicket) < ROWS < steps(CASES[name], PlainTicket) < 200 * ROWS


@pytest.mark.parametrize(
    ("outer", "inner"), [(Q(), Q(urgent=True)), (Q(cost__gte=0), Q(title__iexact="É77")), (Q(pk=5), Q(done=True))]
)
def test_exists_starts_from_the_side_with_few_rows(steps, outer, inner):
    def ask(rows):
        return rows.filter(outer, Exists(rows.filter(inner, previous=OuterRef("pk"))))

    assert steps(ask, IndexedTicket) < ROWS


def test_a_partial_index_still_serves_its_condition(databases):
    either = Q(done=False) | Q(level=1)
    task = model_of(
        {"done": models.BooleanField(), "level": models.IntegerField(), "place": models.IntegerField()},
        indexes=[
            models.Index(fields=["level", "done"], condition=Q(done=False), name="undone"),
            models.Index(fields=["place"], condition=either, name="either"),
        ],
    )
    rows = task.objects
    _, plans = databases.answers(
        lambda: [rows.filter(done=False, level=3).explain(), rows.filter(either, place=3).explain()], task
    )
    assert "INDEX undone" in plans.value[0]
    assert "INDEX either" in plans.value[1]


def test_a_view_that_repeats_its_key_is_grouped_by_all_columns(databases):
    view = model_of({"level": models.IntegerField()}, managed=False, db_table="repeats")

    def ask():
        connection.cursor().execute("CREATE VIEW repeats (id, level) AS VALUES (1, 1), (1, 2), (1, 2)")
        return [(each.level, each.n) for each in view.objects.annotate(n=Count("*")).order_by("level")]

    assert databases.same(ask).value == [[1, 1], [2, 2]]
