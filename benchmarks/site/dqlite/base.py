"""The least that lets the shop run on dqlite. It is no backend for other use, and cannot run migrations."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from decimal import Decimal
from typing import Any

import dqlitedbapi
from django.db.backends.sqlite3 import base, features

BUSY_SECONDS = 30
"""How long the driver retries a write while another one runs. The other contenders wait as long."""


class Cursor:
    """The driver's cursor, with Django's placeholders and types."""

    def __init__(self, cursor: Any) -> None:
        self._cursor = cursor

    def __getattr__(self, name: str) -> Any:
        """Pass everything else on to the driver's cursor."""
        return getattr(self._cursor, name)

    def execute(self, sql: str, values: Sequence[Any] | None = None) -> Any:
        """Run one statement."""
        plain = [str(value) if isinstance(value, Decimal | datetime) else value for value in values or ()]
        return self._cursor.execute(sql.replace("%s", "?"), plain)


class Features(features.DatabaseFeatures):
    """Those of SQLite, without what the driver cannot do or be asked."""

    can_return_columns_from_insert = False
    max_query_params = 999


class DatabaseWrapper(base.DatabaseWrapper):
    """A connection to dqlite's leader, which answers every query."""

    features_class = Features

    def get_new_connection(self, _parameters: Any) -> Any:
        """Connect to the cluster."""
        settings = self.settings_dict
        return dqlitedbapi.connect(settings["HOST"], database=settings["NAME"], busy_timeout=BUSY_SECONDS)

    def create_cursor(self, _name: str | None = None) -> Cursor:
        """Return a new cursor."""
        return Cursor(self.connection.cursor())

    def _set_autocommit(self, _autocommit: bool) -> None:
        """Do nothing: the driver is in autocommit mode until a BEGIN."""

    def _start_transaction_under_autocommit(self) -> None:
        """Take the write lock at once, since SQLite ignores ``select_for_update()``."""
        self.cursor().execute("BEGIN IMMEDIATE")
