"""The two ways to switch a project's settings to this backend, as commands and checks print them.

The manual also adds the app to INSTALLED_APPS. A project that runs our commands has it, and Django refuses it twice.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from textwrap import indent
from typing import Any, Final

POSTGRESQL_OPTIONS: Final = {"compatibility": "postgresql", "collation": "en_US"}


def sqlite_setup() -> str:
    """Return the line for a SQLite site, which keeps its file and its options, such as ``"transaction_mode"``."""
    return 'DATABASES["default"]["ENGINE"] = "django_raftsqlite"'


def postgresql_setup(options: Mapping[str, Any] = POSTGRESQL_OPTIONS) -> str:
    """Return the lines for a PostgreSQL site or a new project. They replace the options, which are libpq's."""
    return (
        'DATABASES["default"] |= {"ENGINE": "django_raftsqlite", "NAME": f"{BASE_DIR}/db.sqlite3"}\n'
        f'DATABASES["default"]["OPTIONS"] = {json.dumps(options)}'
    )


def with_setups(fault: str) -> str:
    """Return the message that a project does not use this backend, followed by both setups."""
    return (
        f"{fault}. Add these lines at the end of the settings.\n\n"
        f"For a PostgreSQL site or new project:\n{indent(postgresql_setup(), '    ')}\n\n"
        f"For a SQLite site:\n{indent(sqlite_setup(), '    ')}"
    )
