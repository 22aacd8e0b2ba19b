"""The system check for triggers, views and tables that put writes outside the dialect."""

from __future__ import annotations

from typing import Any

from django.core import checks

from ...backend.gateway import Gateway
from ...core.common.interruptions import raise_if_interruption


def of_schema(connection: Any) -> list[checks.CheckMessage]:
    """Warn of each table or view whose definition makes the node refuse writes.

    This is not an error, which would also stop the migration that repairs the definition.
    """
    try:
        refused = Gateway.behind(connection).refused_writes()
    except Exception as error:  # the node may have no content yet
        raise_if_interruption(error)
        why = f"{type(error).__name__}: {error}"
        return [checks.Info(f"{connection.alias}: The triggers were not checked: {why}", id="raftsqlite.I075")]
    return [
        checks.Warning(f"{connection.alias}: Writes that use {table} are refused.", hint=why, id="raftsqlite.W075")
        for table, why in refused
    ]
