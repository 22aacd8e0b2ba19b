"""The one way from the services (cache, keys, locks, notices, batches, jobs, HTTP) to the core.

A service asks :func:`gateway` for a :class:`Gateway`, keeps its data in an :class:`OwnTable`, and its object for each
database in a :class:`Registry`. What it needs to know about the caller's Django connection is in :mod:`.connections`;
:mod:`.batches`, :mod:`.relay` and :mod:`.locks` have the objects that a gateway hands out. Of the core itself, a
service sees only the types and constants that are named here.

This package is internal, and may change in any release.
"""

from __future__ import annotations

from ..dbapi.connection import Connection
from ..dbapi.errors import from_reader
from ..dbapi.freshness import LOCAL, Freshness, SeenState
from ..node.api import Availability, Ended, NodeConfig
from ..node.status_types import NodeStatus
from ..node.telemetry.clocks import uptime
from ..sqlite.determinism.connections import Connection as SQLiteConnection
from ..sqlite.entry import Fence, Result, Row, SQLiteValue
from ..sqlite.replay.locks import MAX_LEASE_MS, MAX_NAME_LENGTH
from ..sqlite.tables import PREFIX
from .access import Gateway, Position, Registry, gateway
from .files import DatabaseFile
from .tables import ENTRY_TIME, OwnTable, memory_database

__all__ = [
    "ENTRY_TIME",
    "LOCAL",
    "MAX_LEASE_MS",
    "MAX_NAME_LENGTH",
    "PREFIX",
    "Availability",
    "Connection",
    "DatabaseFile",
    "Ended",
    "Fence",
    "Freshness",
    "Gateway",
    "NodeConfig",
    "NodeStatus",
    "OwnTable",
    "Position",
    "Registry",
    "Result",
    "Row",
    "SQLiteConnection",
    "SQLiteValue",
    "SeenState",
    "from_reader",
    "gateway",
    "memory_database",
    "uptime",
]
