"""Django's SQL compilers. The one for SELECT also recognizes transactions that atomic() did not begin."""

from __future__ import annotations

from typing import Any

from django.db.models.sql import compiler
from django.db.transaction import TransactionManagementError

__all__ = ["SQLAggregateCompiler", "SQLCompiler", "SQLDeleteCompiler", "SQLInsertCompiler", "SQLUpdateCompiler"]

SQLAggregateCompiler = compiler.SQLAggregateCompiler
SQLDeleteCompiler = compiler.SQLDeleteCompiler
SQLInsertCompiler = compiler.SQLInsertCompiler
SQLUpdateCompiler = compiler.SQLUpdateCompiler


class SQLCompiler(compiler.SQLCompiler):
    """Refuses select_for_update() outside of a transaction when it is run, not when only its SQL is asked for.

    A transaction that a library began by ``cursor.execute("BEGIN")`` counts, as on Django's own SQLite backend.
    """

    def as_sql(self, *args: Any, **kwargs: Any) -> Any:
        connection = self.connection
        if not self.query.select_for_update or not connection.get_autocommit():
            return super().as_sql(*args, **kwargs)
        # Django would refuse it here. The connection is this thread's, and nothing is executed meanwhile.
        connection.autocommit = False
        try:
            return super().as_sql(*args, **kwargs)
        finally:
            connection.autocommit = True

    def execute_sql(self, *args: Any, **kwargs: Any) -> Any:
        connection = self.connection
        if self.query.select_for_update and connection.get_autocommit() and not connection.connection.in_transaction:
            raise TransactionManagementError("select_for_update cannot be used outside of a transaction.")
        return super().execute_sql(*args, **kwargs)
