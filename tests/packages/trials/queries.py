"""Packages that build queries, or show and import rows."""

from uuid import UUID

from django.core.files.base import ContentFile
from django.db import models
from django.urls import path

from tests.support.projects import block

from .registry import Job, keep, kept, names, refusal, trial, visitor


@trial("djangorestframework", "rest_framework")
def rest_framework(shop):
    def ask():
        from rest_framework import filters, pagination, serializers, viewsets

        class Serializer(serializers.ModelSerializer):
            class Meta:
                model = shop.Item
                fields = ["name", "price"]

        class Pages(pagination.CursorPagination):
            page_size = 2
            ordering = "name"

        class Items(viewsets.ModelViewSet):
            queryset = shop.Item.objects.all()
            serializer_class = Serializer
            pagination_class = Pages
            filter_backends = [filters.SearchFilter]
            search_fields = ["name"]

        client = visitor(
            path("items/", Items.as_view({"get": "list", "post": "create"})),
            path("items/<pk>/", Items.as_view({"delete": "destroy"})),
        )
        yield client.post("/items/", {"name": "Date", "price": "1.5"}).json()
        yield client.delete(f"/items/{shop.item('zest').pk}/").status_code
        first = client.get("/items/").json()
        yield first["results"], client.get(first["next"]).json()["results"]
        yield client.get("/items/", {"search": "éCL"}).json()["results"]

    return Job(ask, shop.stock)


@trial("django-filter", "django_filters")
def django_filter(shop):
    def ask():
        import django_filters

        class Filter(django_filters.FilterSet):
            order = django_filters.OrderingFilter(fields=["name", "price"])

            class Meta:
                model = shop.Item
                fields = {"id": ["in"], "name": ["contains", "icontains"], "price": ["range"]}

        chosen = f"{shop.item('zest').pk},{shop.item('apple').pk}"
        for given in (
            {"name__contains": "b"},
            {"name__icontains": "é"},
            {"price__range": "0.1,3"},
            {"id__in": chosen},
        ):
            yield names(Filter({**given, "order": "name"}).qs)
        yield names(Filter({"order": "-price"}).qs)

    return Job(ask, shop.stock)


@trial("djangoql", "djangoql")
def djangoql(shop):
    def ask():
        from djangoql.queryset import apply_search

        for search in ('name ~ "é" or price > 9.89', "price = None", 'name >= "b" and name not in ("zest")'):
            yield names(apply_search(shop.Item.objects.order_by("name"), search))

    return Job(ask, shop.stock)


@trial("django-cte")
def cte(shop):
    from django_cte import CTE, with_cte

    class Region(shop.Named):
        parent = models.ForeignKey("self", models.CASCADE, null=True)

    def descend(found):
        top = Region.objects.filter(parent=None).values("id", depth=models.Value(0))
        return top.union(found.join(Region, parent=found.col.id).values("id", depth=found.col.depth + 1), all=True)

    def thirds(**declared):
        third = models.functions.Round(models.F("price") / 3, 2, **declared)
        found = CTE(shop.Item.objects.values("id", third=third))
        items = with_cte(found, select=found.join(shop.Item, id=found.col.id).annotate(third=found.col.third))
        return [each.third for each in items.order_by("third")]

    def ask():
        parent = None
        for name in ("world", "Europe", "île"):
            parent = Region.objects.create(name=name, parent=parent)
        tree = CTE.recursive(descend)
        regions = with_cte(tree, select=tree.join(Region, id=tree.col.id).annotate(depth=tree.col.depth))
        yield [(each.name, each.depth) for each in regions.order_by("name")]
        yield thirds(output_field=models.DecimalField(max_digits=8, decimal_places=2))
        yield [third and third.normalize() for third in thirds()]  # the row's note names the missing zeros

    return Job(ask, shop.stock)


@trial("django-import-export", "import_export", keeps_state=True)
def import_export(shop):
    def staff():
        from django.contrib import admin
        from import_export.admin import ImportExportModelAdmin

        site = admin.AdminSite("imports")
        site.register(shop.Item, ImportExportModelAdmin)
        client = visitor(path("imports/", site.urls))
        client.force_login(shop.user("ann", is_staff=True, is_superuser=True))
        return client

    def fill():
        shop.stock()
        key = UUID(int=77) if shop.HAS_UUIDS else 77
        form = {"format": 0, "resource": 0, "import_file": ContentFile(f"id,name\n{key},kettle\n", "items.csv")}
        keep(form=staff().post("/imports/shop/item/import/", form).context_data["confirm_form"].initial)

    def ask():
        from import_export.resources import modelresource_factory
        from tablib import Dataset

        yield staff().post("/imports/shop/item/process_import/", kept("form")).status_code, shop.item("kettle").name
        resource = modelresource_factory(shop.Item)()
        rows = Dataset((str(shop.item("apple").pk), "Apple", "3.5"), headers=["id", "name", "price"])
        for dry_run in (True, False):
            yield (
                dict(resource.import_data(rows, dry_run=dry_run).totals),
                shop.Item.objects.filter(name="Apple").count(),
            )
        rows.append((str(shop.item("zest").pk), "z" * 41, "1"))
        yield resource.import_data(rows).has_errors()
        yield resource.export(shop.Item.objects.order_by("name"), export_fields=["name", "price"]).csv

    return Job(ask, fill)


@trial(
    "django-sql-explorer",
    "explorer",
    settings=block("settings.md", "query_only")
    + 'EXPLORER_CONNECTIONS, EXPLORER_ENABLE_ANONYMOUS_STATS = {"Shop": "reports"}, False',
    on_postgresql='DATABASES["reports"]["OPTIONS"] = {"options": "-c default_transaction_read_only=on"}',
    is_copied=True,
)
def sql_explorer(shop):
    def fill():
        from explorer.ee.db_connections.models import DatabaseConnection
        from explorer.models import Query

        shop.stock()
        database, _ = DatabaseConnection.objects.get_or_create(alias="reports", engine="django_connection")
        for title, sql in {
            "names": "SELECT name FROM shop_item WHERE name LIKE '%$$letter$$%' OR price IS NULL ORDER BY name",
            "prices": "SELECT name FROM shop_item WHERE price > 0.1 ORDER BY price DESC",
        }.items():
            Query.objects.create(title=title, sql=sql, database_connection=database)

    def ask():
        from explorer.exporters import CSVExporter
        from explorer.models import Query
        from explorer.schema import schema_info

        for query in Query.objects.order_by("title"):
            query.params = {"letter": "B"}
            yield CSVExporter(query).get_output()
        yield sorted(name for name, _ in dict(schema_info(query.database_connection))["shop_item"])
        query.sql = "DELETE FROM shop_item"
        yield bool(refusal(query.execute_query_only)), shop.Item.objects.count()
        query.sql = "SELECT price / 2 FROM shop_item WHERE name = 'apple'"
        yield query.execute_query_only().data

    return Job(ask, fill)


@trial("django-sql-utils")
def sql_utils(shop):
    from sql_util.utils import Exists, SubqueryCount, SubquerySum

    class Sale(shop.Keyed):
        item = models.ForeignKey(shop.Item, models.CASCADE)
        paid = models.DecimalField(max_digits=8, decimal_places=2)

    def ask():
        for paid in ("0.10", "0.20"):
            Sale.objects.create(item=shop.item("Éclair"), paid=paid)
        sums = {"sales": SubqueryCount("sale"), "paid": SubquerySum("sale__paid"), "is_sold": Exists("sale")}
        yield list(shop.Item.objects.annotate(**sums).order_by("name").values_list("name", *sums))

    return Job(ask, shop.stock)


@trial("django-bulk-update")
def bulk_update(shop):
    from django_bulk_update.helper import bulk_update

    def ask():
        items = list(shop.Item.objects.order_by("name"))
        for each in items:
            each.name = each.name.upper()
            each.price = each.price and each.price * 3
        yield bulk_update(items, update_fields=["name", "price"])
        yield list(shop.Item.objects.order_by("price").values_list("name", "price"))

    return Job(ask, shop.stock)
