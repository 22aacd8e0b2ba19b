"""Packages that are made for PostgreSQL's locks, its statistics and its COPY."""

from concurrent.futures import ThreadPoolExecutor

from django.db import connection

from .registry import Job, output, trial


@trial(
    "django-pglock", "pgactivity pglock", settings='SILENCED_SYSTEM_CHECKS = ["raftsqlite.E063.django-pgactivity"]'
)
def pglock(_shop):
    def try_lock():
        import pglock

        try:
            with pglock.advisory("report", timeout=0) as is_held:
                return is_held
        finally:
            connection.close()

    def ask():
        import pglock

        with pglock.advisory("report") as is_held, ThreadPoolExecutor() as pool:
            yield is_held, pool.submit(try_lock).result()

    return Job(ask)


@trial("django-pgactivity", "pgactivity")
def pgactivity(shop):
    def ask():
        import pgactivity

        with pgactivity.timeout(5):
            yield shop.Item.objects.count()

    return Job(ask, shop.stock)


@trial(
    "django-pgmigrate",
    "pgactivity pglock pgmigrate",
    settings="""
    SILENCED_SYSTEM_CHECKS = ["raftsqlite.E063.django-pgactivity", "raftsqlite.E063.django-pglock"]
    """,
)
def pgmigrate(_shop):
    def ask():
        for target in (["zero"], []):
            output("migrate", "sessions", *target)
            yield "django_session" in connection.introspection.table_names()

    return Job(ask)


@trial("django-postgres-copy")
def postgres_copy(shop):
    from postgres_copy import CopyManager

    class Town(shop.Named):
        objects = CopyManager()

    def ask():
        Town.objects.create(name="Ulm")
        yield Town.objects.to_csv(None, "name")

    return Job(ask)
