"""Packages that show or count a site's queries."""

from django.conf import settings
from django.db import connection
from django.db.models import F
from django.http import HttpResponse
from django.urls import include, path

from tests.support.projects import block

from .registry import Job, names, output, trial, visitor


def _through_the_wrappers(shop):
    """Return a page whose answers are PostgreSQL's only if wrapped cursors still tell raw SQL from the ORM's."""

    def view(request):
        with connection.cursor() as cursor:
            cursor.execute("SELECT name FROM shop_item WHERE name LIKE %s OR id = %s", ["b%", shop.item("zest").pk])
            found = cursor.fetchall()
        halves = shop.Item.objects.order_by("name").values_list(F("price") / 2, flat=True)
        return HttpResponse(repr((found, list(halves))), content_type="text/plain")

    return visitor(path("wrapped/", view)).get("/wrapped/").content


def _visit(shop, *more):
    """Request a page that makes one query."""

    def view(request):
        return HttpResponse(f"<body>{names(shop.Item.objects.filter(pk=key))}</body>")

    key = shop.item("apple").pk
    client = visitor(path("items/", view), *more)
    return client, client.get("/items/")


@trial(
    "django-debug-toolbar",
    "debug_toolbar",
    settings="""
    MIDDLEWARE += ["debug_toolbar.middleware.DebugToolbarMiddleware"]
    DEBUG, INTERNAL_IPS = True, ["127.0.0.1"]
    """,
)
def debug_toolbar(shop):
    def ask():
        from debug_toolbar.panels.sql.forms import SQLSelectForm
        from debug_toolbar.store import get_store

        _, page = _visit(shop, path("__debug__/", include("debug_toolbar.urls")))
        (request,) = get_store().request_ids()
        (query,) = get_store().panel(request, "SQLPanel")["queries"]
        yield b"djDebug" in page.content, "shop_item" in query["sql"]
        selecting, explaining = (SQLSelectForm({"request_id": request, **query}) for _ in range(2))
        yield selecting.is_valid(), [row[1] for row in selecting.select()[0]]
        yield explaining.is_valid(), bool(explaining.explain()[0])
        yield _through_the_wrappers(shop)

    return Job(ask, shop.stock)


@trial("django-silk", "silk", settings='MIDDLEWARE += ["silk.middleware.SilkyMiddleware"]')
def silk(shop):
    def ask():
        from silk.models import Request, SQLQuery

        client, _ = _visit(shop, path("silk/", include("silk.urls")))
        yield list(Request.objects.values_list("path", "num_sql_queries", "response__status_code"))
        yield [each.tables_involved for each in SQLQuery.objects.all()]
        yield [client.get(page).status_code for page in ("/silk/", "/silk/requests/")]
        output("silk_clear_request_log")
        yield Request.objects.count()
        yield _through_the_wrappers(shop)

    return Job(ask, shop.stock)


@trial(
    "sentry-sdk",
    settings="""
    import sentry_sdk
    from sentry_sdk.transport import Transport

    ENVELOPES = []

    class Kept(Transport):
        def capture_envelope(self, envelope):
            ENVELOPES.append(envelope)

    sentry_sdk.init("http://key@localhost/1", transport=Kept, traces_sample_rate=1.0)
    """,
)
def sentry(shop):
    def ask():
        import sentry_sdk
        from sentry_sdk import traces

        sentry_sdk.flush()
        settings.ENVELOPES.clear()
        with traces.start_span(name="job"):
            shop.item("apple")
        sentry_sdk.flush()
        spans = [
            span for each in settings.ENVELOPES for item in each.items for span in item.payload.json.get("items", ())
        ]
        yield [span["name"].split()[0] for span in spans if "shop_item" in span["name"]]
        yield _through_the_wrappers(shop)

    return Job(ask, shop.stock)


@trial(
    "django-prometheus",
    "django_prometheus",
    settings="PROMETHEUS_EXPORT_MIGRATIONS = False",
    on_postgresql='DATABASES["default"]["ENGINE"] = "django_prometheus.db.backends.postgresql"',
    files={"counted/__init__.py": "", "counted/base.py": block("metrics.md", "DatabaseWrapperMixin")},
)
def prometheus(shop):
    def counted():
        from prometheus_client import REGISTRY

        return REGISTRY.get_sample_value("django_db_execute_total", {"alias": "default", "vendor": connection.vendor})

    def ask():
        before = counted()
        shop.item("apple").save()
        yield counted() - before
        yield _through_the_wrappers(shop)

    return Job(ask, shop.stock)


@trial(
    "opentelemetry-instrumentation-psycopg",
    settings="""
    from opentelemetry import trace
    from opentelemetry.instrumentation.psycopg import PsycopgInstrumentor
    from opentelemetry.sdk.trace import TracerProvider, export
    from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

    SPANS = InMemorySpanExporter()
    trace.set_tracer_provider(TracerProvider())
    trace.get_tracer_provider().add_span_processor(export.SimpleSpanProcessor(SPANS))
    PsycopgInstrumentor().instrument(skip_dep_check=True)
    """,
)
def opentelemetry(shop):
    def ask():
        settings.SPANS.clear()
        shop.item("apple").save()
        yield [each.name for each in settings.SPANS.get_finished_spans() if "shop_item" in str(dict(each.attributes))]
        yield _through_the_wrappers(shop)

    return Job(ask, shop.stock)


@trial("django-health-check", "health_check")
def health_check(_shop):
    def ask():
        from health_check.views import HealthCheckView

        checks = [f"health_check.{name}" for name in ("Cache", "Database", "Storage")]
        answer = visitor(path("health/", HealthCheckView.as_view(checks=checks))).get("/health/?format=json")
        yield answer.status_code, list(answer.json().values())

    return Job(ask)
