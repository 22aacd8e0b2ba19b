"""``python schema_picture.py ENGINE FOLDER APP...``: migrate the apps, and print the resulting schema as JSON.

The script imports only Django, so that it runs in any environment.
"""

from __future__ import annotations

import json
import re
import sys
from typing import Any


def picture(connection: Any, table: str) -> dict[str, Any]:
    """Return a table's columns, keys, indexes and checks, ignoring their order and the length of a varchar."""
    with connection.cursor() as cursor:

        def pragma(name: str, of: str) -> list[Any]:
            return cursor.execute(f'PRAGMA {name}("{of}")').fetchall()

        columns = {
            name: [re.sub(r"^varchar\(\d+\)", "varchar", kind.lower()), *rest]
            for _, name, kind, *rest in pragma("table_xinfo", table)
            if rest[-1] != 1  # The hidden columns of a virtual table differ between releases of SQLite.
        }
        indexes = [
            [name if origin == "c" else origin, unique, partial, [row[2:] for row in pragma("index_xinfo", name)]]
            for _, name, unique, origin, partial in pragma("index_list", table)
        ]
        checks = [
            ["" if name.startswith("__") else name, sorted(found["columns"])]
            for name, found in connection.introspection.get_constraints(cursor, table).items()
            if found["check"]
        ]
        keys = [row[2:] for row in pragma("foreign_key_list", table)]
    return {
        "columns": columns,
        "indexes": sorted(map(str, indexes)),
        "keys": sorted(map(str, keys)),
        "checks": sorted(checks),
    }


class Rebuilds:
    """An execute wrapper that counts table rebuilds."""

    count = 0

    def __call__(self, execute: Any, sql: str, *rest: Any) -> Any:
        self.count += sql.startswith('CREATE TABLE "new__')
        return execute(sql, *rest)


def main(engine: str, folder: str, *apps: str) -> None:
    import django
    from django.conf import settings
    from django.core.management import call_command
    from django.db import connection

    settings.configure(
        INSTALLED_APPS=["django_raftsqlite", *apps] if engine == "django_raftsqlite" else apps,
        DATABASES={"default": {"ENGINE": engine, "NAME": f"{folder}/db.sqlite3"}},
        SECRET_KEY="only for migrations",
        STATIC_URL="/static/",
        SITE_ID=1,
    )
    django.setup()
    rebuilds = Rebuilds()
    with connection.execute_wrapper(rebuilds):
        call_command("migrate", verbosity=0)
    names = [name for name in connection.introspection.table_names() if not name.startswith("raftsqlite_")]
    print(json.dumps({"rebuilds": rebuilds.count, "tables": {name: picture(connection, name) for name in names}}))


if __name__ == "__main__":
    main(*sys.argv[1:])
