"""The collation of SQLite for which a name in ``db_collation`` or ``Collate()`` stands.

A schema holds this package's name for a collation, such as `pg2_icu`. So SQLite never needs to know a name that
``CreateCollation`` defines. Each process reads those names from the files of the migrations.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import Any, Final

from django.apps import apps
from django.conf import settings
from django.db.migrations.loader import MigrationLoader

from ....core.sqlite.determinism.capabilities import scratch_connection
from ....core.sqlite.determinism.functions import Registrar
from ...functions.collation import CASELESS, ICU

BINARY: Final = "BINARY"
_BYTEWISE: Final = frozenset(("C", "POSIX", "C.utf8", "ucs_basic", "default"))
_ENGLISH: Final = r"(?i)(und|root|en([-_](US|GB))?|)"
"""The locales of ICU that have its root order."""
_SECOND_LEVEL: Final = r"(-u-ks-level2|@colStrength=secondary)"


def meaning_of(name: str, connection: Any) -> str | None:
    """Return SQLite's name of a collation, or None if it has none. A name that the project has registered stays."""
    if name in _BYTEWISE:
        return BINARY
    if "registered_collations" not in vars(connection):
        registrars = connection.get_connection_params()["configuration"].node.registrars
        connection.registered_collations = _registered(registrars)
    if name.lower() in connection.registered_collations:
        return name
    if name == "unicode" or re.fullmatch(f"{_ENGLISH}-x-icu", name):
        return ICU
    return _created((*apps.app_configs, repr(settings.MIGRATION_MODULES))).get(name)


@lru_cache(maxsize=16)
def _registered(registrars: tuple[Registrar, ...]) -> frozenset[str]:
    with scratch_connection(registrars) as connection:
        return frozenset(str(name).lower() for _, name in connection.execute("PRAGMA collation_list"))


@lru_cache(maxsize=1)
def _created(_settings: object) -> dict[str, str | None]:
    """Return SQLite's collation for each name that a migration defines.

    The argument is only the key of the cache, so that other settings make the migrations be read again.
    """
    loader = MigrationLoader(None, load=False, ignore_no_migrations=True)
    loader.load_disk()
    migrations = (migration for _, migration in sorted(loader.disk_migrations.items()))
    return {each.name: _defined_by(each) for migration in migrations for each in _creations(migration.operations)}


def _creations(operations: Iterable[Any]) -> Iterator[Any]:
    for each in operations:
        if any(base.__name__ == "CreateCollation" for base in type(each).__mro__):  # importing it needs psycopg
            yield each
        yield from _creations(vars(each).get("database_operations", ()))


def _defined_by(operation: Any) -> str | None:
    if operation.provider != "icu":
        return BINARY if operation.locale in _BYTEWISE else None
    strength, meaning = ("", ICU) if operation.deterministic else (_SECOND_LEVEL, CASELESS)
    return meaning if re.fullmatch(_ENGLISH + strength, operation.locale) else None
