"""Packages that keep queries, settings or counts in a cache."""

from django.db import connection, transaction
from django.http import HttpResponse
from django.urls import path

from .registry import Job, names, trial, visitor


def _cached_queries(shop):
    """Return a job that reads before and after changes, and counts the queries of each read."""

    def read():
        from django.test.utils import CaptureQueriesContext

        with CaptureQueriesContext(connection) as queries:
            return names(shop.Item.objects.filter(price__gt=1).order_by("name")), len(queries)

    def ask():
        yield read(), read()
        shop.item("apple").delete()
        yield read(), read()
        with transaction.atomic():
            shop.Item.objects.create(name="fig", price=2)
            yield read()
            transaction.set_rollback(True)
        yield read()

    return Job(ask, shop.stock)


@trial("django-cachalot", "cachalot", keeps_state=True)
def cachalot(shop):
    return _cached_queries(shop)


@trial(
    "django-cacheops",
    "cacheops",
    settings="""
    CACHEOPS_REDIS = {"host": "127.0.0.1", "port": int(os.environ["REDIS_PORT"])}
    CACHEOPS_PREFIX = lambda query: f"{os.getpid()}:"
    CACHEOPS = {"shop.item": {"ops": "all", "timeout": 600}}
    """,
)
def cacheops(shop):
    return _cached_queries(shop)


@trial(
    "django-constance",
    "constance",
    settings="""
    from decimal import Decimal
    CONSTANCE_BACKEND = "constance.backends.database.DatabaseBackend"
    CONSTANCE_CONFIG = {"RATE": (Decimal("0.10"), "a rate"), "MOTTO": ("none", "a text")}
    if "cache" in DATABASES:
        CONSTANCE_DATABASE_CACHE_BACKEND = "default"
    """,
    keeps_state=True,
)
def constance(shop):
    def fill():
        from constance import config

        config.MOTTO = f"not {config.MOTTO}"

    def ask():
        from constance import config
        from constance.models import Constance

        yield config.RATE, config.MOTTO
        config.RATE *= 3
        config.MOTTO = "été"
        yield config.RATE, config.MOTTO, list(Constance.objects.order_by("key").values_list("key", "value"))

    return Job(ask, fill)


@trial("django-waffle", "waffle", keeps_state=True)
def waffle(shop):
    def is_on(name):
        from django.test import RequestFactory
        from waffle import flag_is_active

        request = RequestFactory().get("/")
        request.user = shop.user(name)
        return flag_is_active(request, "beta")

    def fill():
        from waffle.models import Flag

        flag = Flag.objects.create(name="beta")
        assert not is_on("ann")  # which the cache now says
        flag.users.add(shop.user("ann"))

    def ask():
        from waffle.models import Flag

        flag = Flag.objects.get(name="beta")
        yield bool(is_on("ann")), bool(is_on("bob"))
        flag.everyone = True
        flag.save()
        yield is_on("bob")

    return Job(ask, fill)


@trial(
    "django-ratelimit",
    "django_ratelimit",
    on_postgresql="""
    CACHES = {"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}}
    SILENCED_SYSTEM_CHECKS = ["django_ratelimit.E003"]
    """,
    keeps_state=True,
)
def ratelimit(shop):
    def visit(name):
        from django_ratelimit.decorators import ratelimit

        limited = ratelimit(group="pages", key="user", rate="2/1000d")(lambda request: HttpResponse())
        client = visitor(path("limited/", limited))
        client.force_login(shop.user(name))
        return client.get("/limited/").status_code

    def ask():
        for name in ("ann", "bob"):
            yield [visit(name) for _ in range(3)]

    return Job(ask, lambda: visit("ann"))
