"""Each shape of query is compiled once. All other tests compare each use of a template with the full SQL."""

from __future__ import annotations

import threading
from datetime import UTC, datetime
from decimal import Decimal
from functools import partialmethod, wraps
from itertools import count
from types import SimpleNamespace

import pytest
from django.db import connection, connections, models, transaction
from django.db.models import F, Q
from django.db.models.expressions import RawSQL
from django.db.models.functions import Coalesce
from django.db.models.lookups import GreaterThan
from django.db.models.sql.compiler import SQLCompiler
from django.db.models.sql.datastructures import Join
from django.test.utils import CaptureQueriesContext, isolate_apps
from django.utils import timezone
from django.utils.functional import lazy

from django_raftsqlite.backend.prepared import checking, compilers, templates

pytestmark = pytest.mark.setups("postgresql", "sqlite")

NOON = datetime(2026, 7, 1, 12, tzinfo=UTC)
present = SimpleNamespace(tenant=1, numbers=count())


class Reversed(models.CharField):
    """Stores its texts backwards."""

    def get_db_prep_value(self, value, connection, prepared=False):
        return value and value[::-1]

    def from_db_value(self, value, expression, connection):
        return value and value[::-1]


class Counted(models.IntegerField):
    def pre_save(self, model_instance, add):
        return next(present.numbers)


class TenantKey(models.ForeignKey):
    def get_extra_restriction(self, alias, related_alias):
        return GreaterThan(self.related_model._meta.get_field("tenant").get_col(alias), 0) if present.tenant else None


with isolate_apps("django_raftsqlite"):

    class Shelf(models.Model):
        tenant = models.IntegerField(default=0)

        class Meta:
            app_label = "django_raftsqlite"

    class Jar(models.Model):
        shelf = models.ForeignKey(Shelf, models.DO_NOTHING, null=True, related_name="jars")
        own_shelf = TenantKey(Shelf, models.DO_NOTHING, null=True, related_name="+")
        name = Reversed(max_length=10, null=True)
        n = models.IntegerField(default=0)
        number = Counted(default=0)
        price = models.DecimalField(max_digits=6, decimal_places=2, default=1)
        filled = models.DateTimeField(default=NOON)

        class Meta:
            app_label = "django_raftsqlite"
            ordering = ["n"]


@pytest.fixture
def jars(database):
    with connection.schema_editor() as editor:
        editor.create_model(Shelf)
        editor.create_model(Jar)
    shelf = Shelf.objects.create()
    Jar.objects.bulk_create(Jar(shelf=shelf, own_shelf=shelf, name=f"jar {n}", n=n) for n in range(5))
    yield Jar.objects
    with connection.schema_editor() as editor:
        editor.delete_model(Jar)
        editor.delete_model(Shelf)


@pytest.fixture
def compilations(monkeypatch):
    """Counts the queries that are compiled in full. The comparison with the full SQL is off."""
    compiled = []
    prepared = compilers.Preparing._prepared

    def counting(self, write):
        return prepared(self, lambda: compiled.append(self.query) or write())

    monkeypatch.setattr(checking, "IS_ON", False)
    monkeypatch.setattr(compilers.Preparing, "_prepared", counting)
    return compiled


def numbers(rows):
    return [each.n for each in rows]


def locked(jars, n):
    with transaction.atomic():
        return numbers(jars.select_for_update().filter(n__lte=n)[n:9])


LISTED = {
    "get": (lambda jars, n: jars.get(name=f"jar {n}").name, "jar 1", "jar 3"),
    "slice": (lambda jars, n: numbers(jars.order_by("-n")[n : 2 * n + 1]), [3, 2], [1, 0]),
    "join": (lambda jars, n: jars.select_related("shelf").get(shelf__tenant=0, n=n).shelf.tenant + n, 1, 3),
    "or": (lambda jars, n: numbers(jars.filter(Q(n=n) | ~Q(n__range=(0, n + 1)))), [1, 3, 4], [3]),
    "in": (lambda jars, n: list(jars.filter(n__in=[n, 4]).values_list("n", flat=True)), [1, 4], [3, 4]),
    "values": (lambda jars, n: jars.values("n", "price").get(n=n), {"n": 1, "price": 1}, {"n": 3, "price": 1}),
    "count": (lambda jars, n: jars.filter(n__gt=n, name__isnull=False).count(), 3, 1),
    "exists": (lambda jars, n: jars.filter(n=2 * n).exists(), True, False),
    "lock": (locked, [1], [3]),
    "create": (lambda jars, n: jars.create(n=n, name=str(n), price=Decimal(n)).pk - 5, 1, 2),
    "update": (lambda jars, n: jars.filter(n__lt=n).update(name=None, price=n), 1, 3),
    "sum": (lambda jars, n: jars.filter(n__lt=n).update(number=Coalesce(F("number"), 0) - n), 1, 3),
    "delete": (lambda jars, n: jars.filter(n__lte=n).delete()[0], 2, 2),
}


@pytest.mark.parametrize("name", LISTED)
def test_a_second_query_of_a_shape_is_not_compiled_and_has_its_own_values(jars, compilations, name):
    ask, first, second = LISTED[name]
    assert ask(jars, 1) == first
    assert len(compilations) == 1
    assert ask(jars, 3) == second
    assert len(compilations) == 1


def test_a_value_that_changes_the_sql_gets_its_own(jars, compilations):
    for _ in range(2):
        assert [jars.filter(n__in=each).count() for each in ([1, 2], [1, 1], [None, 1], [], [1, 2, 3])] == [
            2,
            1,
            1,
            0,
            3,
        ]
        assert [jars.filter(n__lt=each).count() for each in (2, 2**70, -(2**70))] == [2, 5, 0]
        assert [jars.filter(name__isnull=each).count() for each in (True, False)] == [0, 5]
        assert [len(jars.all()[low:high]) for low, high in ((0, 2), (2, None), (2, 2), (1, 2))] == [2, 3, 0, 1]
    for name in ("a", None, "b", None):
        jars.filter(n=1).update(name=name)
        assert jars.get(n=1).name == name


@pytest.mark.setups("postgresql")
def test_a_foreign_key_equals_no_number_beyond_64_bits(jars):
    assert [jars.filter(shelf=each).count() for each in (1, 2**70)] == [5, 0]


def test_the_store_holds_no_value_of_a_query(jars):
    jars.filter(name="secret", n__in=[7654321]).update(name="hidden", n=F("n") + 31999)
    jars.create(name="private")
    list(jars.filter(name__gt="concealed")[987654:987699])
    kept = repr(templates.entries._values)
    assert len(templates.entries) >= 3
    for word in ("secret", "hidden", "private", "concealed", "7654321", "31999", "987654"):
        assert word not in kept
        assert word[::-1] not in kept


def test_the_store_has_a_limit(jars, monkeypatch):
    monkeypatch.setattr(templates.entries, "_most", 10_000)
    for n in range(100):
        assert list(jars.filter(n=1).values(**{f"n{n}": F("n")})) == [{f"n{n}": 1}]
    assert 0 < len(templates.entries) < 20


def test_a_field_prepares_each_new_row_once(jars):
    first = next(present.numbers)
    for n in (7, 8, models.Value(9)):
        jars.create(n=n)
    assert list(jars.filter(n__gt=6).values_list("number", flat=True)) == [first + 1, first + 2, first + 3]


def test_a_field_converts_each_value_once_also_if_the_write_is_compiled_in_full(jars):
    with pytest.warns(RuntimeWarning, match="naive datetime") as warned:
        jars.update(filled=datetime(2026, 1, 1), n=F("n") * 2)
    assert len(warned) == 1


def test_a_sum_of_mixed_types_needs_no_output_field(jars):
    assert jars.filter(n=1).update(price=Coalesce(F("price"), 0) + 1.5, number=F("n") + RawSQL("1", [])) == 1
    assert jars.values_list("price", "number").get(n=1) == (Decimal("2.5"), 2)


def test_an_order_that_is_chosen_for_each_query_is_not_kept(jars, monkeypatch):
    monkeypatch.setattr(Jar._meta, "ordering", [lazy(lambda: "-n" if present.tenant else "n", str)()])
    for tenant, first in ((0, 0), (1, 4)):
        monkeypatch.setattr(present, "tenant", tenant)
        assert jars.first().n == first


def test_a_join_with_a_librarys_condition_is_compiled_each_time(jars, monkeypatch):
    for tenant, found in ((0, 5), (1, 0), (0, 5)):
        monkeypatch.setattr(present, "tenant", tenant)
        assert len(jars.select_related("own_shelf").filter(own_shelf__isnull=False)) == found


def test_a_changed_model_gets_new_sql(jars, monkeypatch):
    assert numbers(jars.all()[:2]) == [0, 1]
    monkeypatch.setattr(Jar._meta, "ordering", ["-n"])
    assert numbers(jars.all()[:2]) == [4, 3]
    Jar._meta.ordering[0] = "n"
    assert numbers(jars.all()[:2]) == [0, 1]
    with monkeypatch.context() as patch:
        patch.setattr(Jar._meta.get_field("price"), "column", "n")
        assert [each.price for each in jars.all()[:2]] == [0, 1]


def test_a_time_means_the_same_in_any_zone(jars):
    for zone in ("Asia/Tokyo", "America/Lima"):
        with timezone.override(zone):
            assert jars.filter(filled=timezone.localtime(NOON)).first().filled == NOON


@pytest.mark.parametrize("as_patch", [lambda function: function, partialmethod])
@pytest.mark.parametrize(("patched", "name"), [(SQLCompiler, "execute_sql"), (Join, "as_sql"), (None, "get_select")])
def test_a_library_that_patches_django_later_sees_each_compilation(jars, compilations, patched, name, as_patch):
    patched = patched or connection.ops.compiler("SQLCompiler")
    rows = jars.select_related("shelf")
    original = getattr(patched, name)

    @wraps(original)
    def wrapper(*args, **kwargs):
        return original(*args, **kwargs)

    list(rows.all())
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(patched, name, as_patch(wrapper))
        list(rows.all())
        list(rows.all())
    list(rows.all())
    assert len(compilations) == 3
    assert Shelf._meta.db_table in compilations[-1].table_map  # from which django-cachalot learns the tables


def test_threads_share_a_template_but_no_connection(jars, compilations):
    found = []

    def read(n):
        with CaptureQueriesContext(connection) as queries:
            found.append((jars.get(n=n).filled, len(queries)))
        connections.close_all()

    for n in range(2):
        thread = threading.Thread(target=read, args=[n])
        thread.start()
        thread.join()
    assert (found, len(compilations)) == ([(NOON, 1)] * 2, 1)


def test_the_tests_notice_a_template_that_differs_from_the_full_sql(jars):
    jars.get(n=1)
    ((key, entry),) = (each for each in templates.entries._values.items() if each[1].template.result)
    wrong = entry.template._replace(sql=entry.template.sql.replace(" = ", " >= "))
    templates.entries.put(key, entry._replace(template=wrong), 0)
    with pytest.raises(AssertionError, match="other SQL"):
        jars.get(n=4)
