"""The table of packages. Each row has a trial in tests/packages, which ``make packages`` runs beside PostgreSQL."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from enum import StrEnum
from functools import partial
from typing import Final, NamedTuple

from django.apps import apps

from . import conditions

_CHECK: Final = "raftsqlite.E063"


class Result(StrEnum):
    WORKS = "works"
    NEEDS_A_SETTING = "needs a setting"
    CANNOT_WORK = "cannot work"


class Fault(NamedTuple):
    """What goes wrong with a package, and what to do about it.

    ``lines`` are the settings that mend it, if any can. ``is_mended`` takes the aliases of this backend.
    ``in_both_setups`` says that the package also does better on Django's sqlite3, and not only on PostgreSQL.
    ``breaks_routers`` says that the package's router raises an error here, and with it the other checks.
    ``only_in_clusters`` says that a single machine has no such fault.
    """

    what: str
    advice: str
    lines: str = ""
    is_mended: Callable[[Sequence[str]], bool] = conditions.never
    in_both_setups: bool = False
    breaks_routers: bool = False
    only_in_clusters: bool = False


class Package(NamedTuple):
    """A package on PyPI, and the release that was tried.

    A project uses it if it installs the ``app``, or imports one of the ``modules``. ``after_copy`` is the command
    that rebuilds what ``raft copy`` cannot bring from PostgreSQL, or take there.
    """

    name: str
    version: str
    app: str = ""
    modules: tuple[str, ...] = ()
    note: str = ""
    fault: Fault | None = None
    after_copy: str = ""

    @property
    def result(self) -> Result:
        if self.fault is None:
            return Result.WORKS
        return Result.NEEDS_A_SETTING if self.fault.lines else Result.CANNOT_WORK

    @property
    def check_id(self) -> str:
        """The id of its system check. Silencing it leaves the other packages' checks on."""
        return f"{_CHECK}.{self.name}"

    def is_used(self) -> bool:
        return apps.is_installed(self.app) or any(each in sys.modules for each in self.modules)


def _search_fault(setting: str, module: str) -> Fault:
    return Fault(
        "Its database search stops indexing until a restart, if its first use falls into an outage. Unlike on "
        'PostgreSQL, it has no stems or stop words, so "recipe" does not find "recipes".',
        "Choose its search for SQLite, which always indexes. For stems, use a search server instead.",
        f'{setting} = {{"default": {{"BACKEND": "{module}.backends.database.sqlite.sqlite"}}}}',
        partial(conditions.search_is_chosen, setting),
        in_both_setups=True,
    )


_CACHALOT: Final = Fault(
    "It does not know the ENGINE, so it caches nothing. It also warns of GroupCache.",
    "Name the aliases whose queries it should cache. With GroupCache, silence its warning too.",
    'CACHALOT_DATABASES = ["default"]\nCACHALOT_USE_UNSUPPORTED_DATABASE = True\n'
    'SILENCED_SYSTEM_CHECKS = ["cachalot.W001"]',
    conditions.cachalot_is_on,
    in_both_setups=True,
)
_DBBACKUP: Final = Fault(
    "Its own connectors do not know this backend, and its fallback can leave rows out of a backup.",
    "Choose our connector, and no other in DBBACKUP_CONNECTORS. A subclass in ENGINE needs a key of its own.",
    'DBBACKUP_CONNECTOR_MAPPING = {"django_raftsqlite": "django_raftsqlite.management.dbbackup.Connector"}',
    conditions.dbbackup_has_connector,
    in_both_setups=True,
)
_IMPORT_EXPORT: Final = Fault(
    "Its admin keeps an import on one machine's disk, so the confirmation fails on another machine.",
    "Keep imports in a default cache that all machines share, such as GroupCache. Its MediaStorage works too.",
    'IMPORT_EXPORT_TMP_STORAGE_CLASS = "import_export.tmp_storages.CacheStorage"',
    conditions.imports_are_shared,
    in_both_setups=True,
    only_in_clusters=True,
)
_LINTER: Final = Fault(
    "It passes new NOT NULL columns, because its rules for SQLite look for a rebuilt table.",
    "Choose its rules for PostgreSQL.",
    'MIGRATION_LINTER_OPTIONS = {"sql_analyser": "postgresql"}',
    conditions.linter_has_rules,
    in_both_setups=True,
)
_OPENTELEMETRY: Final = Fault(
    "The instrumentors for psycopg and sqlite3 do not see this backend's queries.",
    "Install opentelemetry-instrumentation-dbapi, and let it trace this backend's driver.",
    "from django_raftsqlite import dbapi\n"
    "from opentelemetry.instrumentation.dbapi import trace_integration\n\n"
    'trace_integration(dbapi, "connect", "sqlite")',
    conditions.queries_are_traced,
    in_both_setups=True,
)
_PGACTIVITY: Final = Fault(
    "It reads PostgreSQL's own tables and sets its timeouts, and fails.",
    "Use `manage.py raft transactions` to see and end transactions.",
)
_PGHISTORY: Final = Fault(
    "Its triggers are not installed, so they record no history.", "Use django-simple-history or django-auditlog."
)
_PGLOCK: Final = Fault("It calls PostgreSQL's locks, and goes on without one.", "Use django_raftsqlite.locks.")
_PGLOCKS: Final = Fault("It calls PostgreSQL's advisory locks, and fails.", "Use django_raftsqlite.locks.")
_PGTRIGGER: Final = Fault(
    "It installs no triggers.", "Write each rule in Python, or as a trigger for SQLite with RunSQL."
)
_POSTGRES_COPY: Final = Fault(
    "It needs PostgreSQL's COPY, and fails.", "Use Python's csv module, with bulk_create() and values_list()."
)
_PROMETHEUS: Final = Fault(
    "It counts no queries, because only its own engines do that.",
    "Write the file counted/base.py of docs/metrics.md, and make it the engine.",
    'DATABASES["default"]["ENGINE"] = "counted"',
    conditions.queries_are_counted,
    in_both_setups=True,
)
_RATELIMIT: Final = Fault(
    "It warns of GroupCache, which it does not know.",
    "Silence its warning, because GroupCache is shared and counts atomically.",
    'SILENCED_SYSTEM_CHECKS = ["django_ratelimit.W001"]',
    conditions.ratelimit_accepts_the_cache,
    in_both_setups=True,
)
_TENANTS: Final = Fault(
    "It needs PostgreSQL's schemas, and an engine of its own.",
    "Give each row a foreign key to its tenant.",
    in_both_setups=True,
    breaks_routers=True,
)
_WATSON: Final = Fault(
    'It finds words by their beginnings, without stems or ranks, so "recipes" does not find "recipe".',
    "If that is enough, choose this search. Otherwise use django.contrib.postgres.search.",
    'WATSON_BACKEND = "watson.backends.RegexSearchBackend"',
    conditions.watson_is_chosen,
)

PACKAGES: Final = (
    Package("django-activity-stream", "2.0.0", "actstream"),
    Package("django-admin-sortable2", "2.4", "adminsortable2"),
    Package("django-allauth", "65.25.0", "allauth"),
    Package(
        "django-apscheduler",
        "0.7.0",
        "django_apscheduler",
        note="Run its scheduler under `raft only`, so that only one machine runs it.",
    ),
    Package("django-auditlog", "3.4.3", "auditlog", note="`auditlogflush` refuses `--truncate`, and works without."),
    Package("django-axes", "9.1.1", "axes"),
    Package("django-bulk-update", "2.2.0", modules=("django_bulk_update",)),
    Package(
        "django-cachalot",
        "2.9.1",
        "cachalot",
        note="`later`, `batches` and the HTTP API refuse to write a table that it caches. List theirs in "
        "`CACHALOT_UNCACHABLE_TABLES`. After `raft restore` or `raft load`, run `manage.py invalidate_cachalot`.",
        fault=_CACHALOT,
    ),
    Package("django-cacheops", "7.2", "cacheops", note="It still needs Redis."),
    Package("django-celery-beat", "2.9.0", "django_celery_beat"),
    Package("django-celery-results", "2.6.0", "django_celery_results"),
    Package("django-cleanup", "9.0.0", "django_cleanup"),
    Package("django-cms", "5.1.4", "cms"),
    Package("django-concurrency", "2.8.1", modules=("concurrency",)),
    Package("django-constance", "4.6.0", "constance"),
    Package("django-countries", "9.1.0", modules=("django_countries",)),
    Package(
        "django-cte",
        "5.0.1",
        modules=("django_cte",),
        note="Give a computed decimal an `output_field`, or it loses its trailing zeros.",
    ),
    Package("django-db-readonly", "0.7.0", "readonly"),
    Package("django-dbbackup", "5.5.0", "dbbackup", fault=_DBBACKUP),
    Package("django-debug-toolbar", "9.0.0", "debug_toolbar"),
    Package(
        "django-extensions",
        "4.1",
        "django_extensions",
        note="`reset_db`, `sqlcreate` and `sqldsn` do not know the engine. `sqldiff` lists false differences.",
    ),
    Package(
        "django-filer",
        "3.6.0",
        "filer",
        note="Its private files need a shared folder in `FILER_STORAGES`, since it serves them by their paths. "
        "A cluster refuses to save them anywhere else.",
    ),
    Package("django-filter", "26.2", modules=("django_filters",)),
    Package(
        "django-formtools",
        "2.7",
        modules=("formtools",),
        note="Give a wizard `file_storage = default_storage`. A cluster refuses a folder that its machines "
        "do not share.",
    ),
    Package("django-guardian", "3.5.6", "guardian"),
    Package("django-health-check", "4.8.0", "health_check"),
    Package("django-import-export", "4.4.8", "import_export", fault=_IMPORT_EXPORT),
    Package("django-migration-linter", "6.0.0", "django_migration_linter", fault=_LINTER),
    Package("django-model-utils", "5.0.0", modules=("model_utils",), note="`JoinQueryset.join()` is refused."),
    Package("django-modeltranslation", "0.20.6", "modeltranslation"),
    Package("django-money", "3.6.2", "djmoney", note="An amount of more than 15 digits may be refused."),
    Package("django-mptt", "0.25.0", modules=("mptt",)),
    Package("django-oauth-toolkit", "3.4.2", "oauth2_provider"),
    Package("django-ordered-model", "3.7.4", modules=("ordered_model",)),
    Package("django-oscar", "4.2.1", "oscar"),
    Package("django-otp", "1.8.1", "django_otp"),
    Package("django-pgactivity", "1.8.0", "pgactivity", ("pgactivity",), fault=_PGACTIVITY),
    Package("django-pghistory", "3.9.2", "pghistory", fault=_PGHISTORY),
    Package("django-pglock", "1.8.0", "pglock", ("pglock",), fault=_PGLOCK),
    Package("django-pglocks", "2.1.0", modules=("django_pglocks",), fault=_PGLOCKS),
    Package(
        "django-pgmigrate",
        "1.6.0",
        "pgmigrate",
        note="It runs the plain `migrate`, and ends no blocking query. It imports django-pglock and "
        "django-pgactivity, so silence their checks, or remove all three.",
    ),
    Package("django-pgtrigger", "4.17.0", "pgtrigger", fault=_PGTRIGGER),
    Package("django-polymorphic", "4.11.7", modules=("polymorphic",)),
    Package(
        "django-post-office",
        "3.13.0",
        "post_office",
        note="Its lock is a file, so run `send_queued_mail` under `raft only`.",
    ),
    Package("django-postgres-copy", "2.8.0", modules=("postgres_copy",), fault=_POSTGRES_COPY),
    Package("django-prometheus", "2.5.0", "django_prometheus", fault=_PROMETHEUS),
    Package("django-pydantic-field", "0.6.1", modules=("django_pydantic_field",)),
    Package("django-q2", "1.11.1", "django_q"),
    Package("django-ratelimit", "4.1.0", "django_ratelimit", fault=_RATELIMIT),
    Package("django-rest-knox", "5.1.0", "knox"),
    Package("django-reversion", "6.6.3", "reversion"),
    Package("django-safedelete", "1.5.0", "safedelete"),
    Package("django-sequences", "3.1", "sequences"),
    Package("django-silk", "5.6.0", "silk"),
    Package("django-simple-history", "3.13.0", modules=("simple_history",)),
    Package("django-solo", "2.8.0", modules=("solo",)),
    Package(
        "django-sql-explorer",
        "5.3.1",
        "explorer",
        note="Give it a read-only alias.",
    ),
    Package("django-sql-utils", "0.7.0", modules=("sql_util",)),
    Package("django-taggit", "7.0.0", "taggit"),
    Package("django-tagulous", "2.2.3", modules=("django_tagulous", "tagulous")),
    Package("django-tasks-db", "0.13.0", "django_tasks_db"),
    Package("django-tenants", "4.1.3", "django_tenants", fault=_TENANTS),
    Package("django-test-migrations", "1.7.0", modules=("django_test_migrations",)),
    Package(
        "django-tree-queries",
        "0.33.0",
        modules=("tree_queries",),
        note="`tree_path` holds UUIDs as text. The package promises no contents for it, or for `tree_ordering`.",
    ),
    Package("django-treebeard", "7.1.0", modules=("treebeard",)),
    Package(
        "django-unused-media",
        "0.2.2",
        "django_unused_media",
        note="It needs a shared folder, since a `GroupStorage` has no paths.",
    ),
    Package("django-waffle", "6.0.0", "waffle"),
    Package("django-watson", "1.6.3", "watson", fault=_WATSON, after_copy="buildwatson"),
    Package("djangocms-text", "1.1.1", "djangocms_text"),
    Package("djangoql", "0.19.2", modules=("djangoql",)),
    Package("djangorestframework", "3.18.4", modules=("rest_framework",)),
    Package("djangorestframework-api-key", "3.1.0", "rest_framework_api_key"),
    Package("djangorestframework-simplejwt", "5.5.1", modules=("rest_framework_simplejwt",)),
    Package("easy-thumbnails", "2.10.1", "easy_thumbnails"),
    Package("huey", "3.6.1", modules=("huey",)),
    Package("huey-django-orm", "24.10.24.0", "huey_django_orm", note="It needs huey 2, as on PostgreSQL."),
    Package(
        "modelsearch",
        "1.3.2",
        "modelsearch",
        fault=_search_fault("MODELSEARCH_BACKENDS", "modelsearch"),
        after_copy="rebuild_modelsearch_index",
    ),
    Package(
        "opentelemetry-instrumentation-psycopg",
        "0.67b2",
        modules=tuple(f"opentelemetry.instrumentation.{driver}" for driver in ("psycopg", "psycopg2", "sqlite3")),
        fault=_OPENTELEMETRY,
    ),
    Package("pytest-django", "4.14.0", modules=("pytest_django",)),
    Package("pytest-xdist", "3.9.0", modules=("xdist",)),
    Package("sentry-sdk", "3.1.0", modules=("sentry_sdk",)),
    Package("social-auth-app-django", "8.3.0", "social_django"),
    Package("sorl-thumbnail", "13.5.2", "sorl.thumbnail"),
    Package(
        "wagtail",
        "8.1.1",
        "wagtail.search",
        fault=_search_fault("WAGTAILSEARCH_BACKENDS", "wagtail.search"),
        after_copy="update_index",
    ),
)


def used() -> list[Package]:
    """Return the rows of the packages that this project uses."""
    return [each for each in PACKAGES if each.is_used()]
