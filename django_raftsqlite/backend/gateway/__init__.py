"""The only interface from the services (cache, keys, locks, notices, batches, jobs, HTTP) to the core.

Services use only the core's types and constants exported here. This internal package may change at any time.

- ``access.py``: :class:`Gateway`, a service's handle on a node, and :class:`Registry`, its object for each database.
- ``connections.py``: inspects the caller's Django connection, and hooks into the open transaction.
- ``outbox.py``: what a transaction sends after its COMMIT.
- ``batches.py``: this process's ordered queue of writes.
- ``relay.py``: queues writes in the host process, so that they survive the exit of the process that made them.
- ``locks.py``: acquires, renews and releases cluster-wide locks.
- ``keeper.py``: a helper process that renews a lock while the holder's threads cannot run.
- ``retried_ids.py``: protects a retried transaction from the ids of its failed attempts.
- ``tables.py``: the tables in which services keep their data.
- ``files.py``: access to a node's database file from a helper process.
"""

from ...core.driver.connection import Connection
from ...core.driver.errors import from_reader
from ...core.driver.freshness import LOCAL, Freshness, SeenState
from ...core.driver.types import adapt
from ...core.node.api import Ended, NodeConfig
from ...core.node.registry import close_nodes
from ...core.node.status_types import NodeStatus
from ...core.node.telemetry.clocks import uptime
from ...core.node.telemetry.releases import installed_release, is_outdated
from ...core.sqlite.determinism.connections import SQLiteConnection
from ...core.sqlite.entry import Counts, Fence, Result, Row, SQLiteValue
from ...core.sqlite.replay.locks import MAX_LEASE_MS, MAX_NAME_LENGTH
from ...core.sqlite.sql.classify import may_count
from ...core.sqlite.sql.compiling import actions_of, program_of
from ...core.sqlite.tables import PREFIX
from ...core.sqlite.text import folded, quoted, traits
from .access import NEWEST, Gateway, Position, Registry, gateway, is_standalone_beside_cluster
from .files import DatabaseFile
from .tables import ENTRY_TIME, OwnTable, memory_database

__all__ = [
    "ENTRY_TIME",
    "LOCAL",
    "MAX_LEASE_MS",
    "MAX_NAME_LENGTH",
    "NEWEST",
    "PREFIX",
    "Connection",
    "Counts",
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
    "actions_of",
    "adapt",
    "close_nodes",
    "folded",
    "from_reader",
    "gateway",
    "installed_release",
    "is_outdated",
    "is_standalone_beside_cluster",
    "may_count",
    "memory_database",
    "program_of",
    "quoted",
    "traits",
    "uptime",
]
