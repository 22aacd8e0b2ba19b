"""Refuses the statements of an alias whose ``compatibility`` is not the one that its database is made for.

The two setups store values in different forms, so such an alias would miss rows, and write rows that others miss.

For each statement, the check reads the schema's version in this node's file, without waiting for the cluster. The
file may be behind, so a mismatch there does not refuse the statement yet. The setup is then read again at the
statement's own read level, and that answer decides. Only a queued write, which cannot wait, goes by the file alone.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from itertools import islice
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

import apsw
from django.db import OperationalError

from ...core.common.interruptions import suppress
from ...core.exceptions import Error
from ...core.sqlite.service_tables import PREFIX
from ...core.sqlite.text import QUERIES, folded, names, tokens, traits
from ..configuration import TEST
from ..gateway import gateway
from .marker import IS_PROJECTS, MARK, SETUP, SWITCHING, look_up, stored_setup

_WRITES = (QUERIES - {"SELECT", "VALUES"}) | {"CREATE", "ALTER", "DROP"}
_PROJECTS_TABLES = f"SELECT name FROM main.sqlite_schema WHERE type IN ('table', 'view') AND {IS_PROJECTS}"


class _Seen(NamedTuple):
    """The ``setup`` of a node's file, as of one generation of the file and one version of its schema."""

    version: tuple[int, int]
    setup: str | None


_seen: WeakKeyDictionary[Any, _Seen] = WeakKeyDictionary()
"""What this process last saw, for each node's pool of readers."""
_converting: ContextVar[str | None] = ContextVar("converting", default=None)


@contextmanager
def converting(alias: str) -> Iterator[None]:
    """Let the block use an alias whatever its database is made for."""
    before = _converting.set(alias)
    try:
        yield
    finally:
        _converting.reset(before)


def check_write(connection: Any, sql: str) -> None:
    """Raise OperationalError before a write with the wrong setup. A database's first table gives it its setup."""
    if connection is None or not isinstance(sql, str) or traits(sql).verb not in _WRITES:
        return
    local = _local_setup(connection.connection, newest=True)
    # A file without tables may be that of a new member, whose cluster has some.
    if local == connection.compatibility or _is_exempt(connection, sql, local):
        return
    if _require_agreement(connection) is None and connection.compatibility == "postgresql" and _creates(sql):
        look_up(connection, MARK)


def check_read(connection: Any, sql: str) -> None:
    """Raise OperationalError if a read has run with the wrong setup.

    Call this after the read, since only then has the node caught up as far as the read level requires.
    """
    if connection is None or traits(sql).verb != "SELECT":
        return
    local = _local_setup(connection.connection, newest=False)
    if local not in (None, connection.compatibility) and not _is_exempt(connection, sql, local):
        _require_agreement(connection)


def check_queued(connection: Any) -> None:
    """Raise OperationalError before a write is queued with the wrong setup. That cannot wait, so the file decides."""
    node = gateway(connection.alias)
    local = None
    with suppress(Error, apsw.Error), node.reading() as file:  # the write itself reports the node's troubles
        local = _setup_of(file, node._node.readers)
    _refuse_other(connection, local)


def disagreement(connection: Any, stored: str | None) -> tuple[str, str] | None:
    """Return what is wrong and what to do, if the alias cannot use a database with the setup ``stored``."""
    if stored in (None, connection.compatibility):
        return None
    alias = connection.alias
    command = f"run: manage.py raft compatibility --database {alias}"
    if stored == SWITCHING:
        fault = f'{alias}: the conversion of the database to another OPTIONS["compatibility"] has not finished.'
        advice = f"If it is not running, give all machines the same setting, and then {command}"
    else:
        fault = (
            f'{alias}: OPTIONS["compatibility"] is "{connection.compatibility}", but the database is made for '
            f'"{stored}", so lookups would miss rows.'
        )
        advice = (
            f'Set the option to "{stored}". Or, to convert the database, give all machines the same setting, list '
            f'"django_raftsqlite" in INSTALLED_APPS, and {command}'
        )
    if connection.settings_dict.get(TEST):
        advice = "Give all aliases of a test database the same option. If you keep that database, create it anew."
    return fault, advice


def _require_agreement(connection: Any) -> str | None:
    """Return the database's setup, or raise OperationalError if it is not the alias's."""
    stored = stored_setup(connection)
    _refuse_other(connection, stored)
    return stored


def _refuse_other(connection: Any, stored: str | None) -> None:
    if found := disagreement(connection, stored):
        raise OperationalError(" ".join(found))


def _local_setup(driver: Any, *, newest: bool) -> str | None:
    """Return the setup of this node's file, or None if it has no project's table, or cannot be read.

    Unless the ``newest`` state is needed, it is the state of the connection's open read, if there is one.
    """
    if driver is None or driver.unusable is not None:
        return None
    readers = driver._readers
    try:
        with driver.lock:
            reader = readers.current()
            if newest and driver.transaction is None and not reader.private:
                reader = readers.idle()
            return _setup_of(reader.connection, driver.node.readers)
    except (Error, apsw.Error):  # the statement itself reports the node's troubles
        return None


def _setup_of(file: Any, pool: Any) -> str | None:
    # Read the version before the setup, in case the schema changes in between. A new setup kept under the old version
    # is read again next time. An old setup kept under the new version would stay.
    version = file.generation, file.execute("PRAGMA main.schema_version").get
    seen = _seen.get(pool)
    if seen is None or seen.version != version:
        seen = _seen[pool] = _Seen(version, file.execute(SETUP).get)
    return seen.setup


def _is_exempt(connection: Any, sql: str, local: str | None) -> bool:
    """Return whether a statement converts the database, or concerns only the services or the planner's statistics."""
    if _converting.get() == connection.alias:
        return True
    named = names(sql)
    if not any(name.startswith((PREFIX, "sqlite_stat")) for name in named):
        return False
    return local is None or named.isdisjoint(folded(name) for (name,) in look_up(connection, _PROJECTS_TABLES))


def _creates(sql: str) -> bool:
    """Return whether a statement creates a table that is not temporary."""
    return [token.text.upper() for token in islice(tokens(sql), 2)] in (["CREATE", "TABLE"], ["CREATE", "VIRTUAL"])
