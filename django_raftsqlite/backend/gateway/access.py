"""The services' handle on a node, and a registry for the object that a service keeps for each database."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Generic, NamedTuple, TypeVar

import apsw
from django.db import DEFAULT_DB_ALIAS, connections

from ...core.common.interruptions import Event
from ...core.driver.connection import Connection
from ...core.driver.errors import borrowed, from_reader, read_only_error
from ...core.driver.freshness import Freshness, ensure
from ...core.driver.reading import Readers
from ...core.exceptions import Error, Unavailable
from ...core.node import fences
from ...core.node.api import NodeConfig
from ...core.node.process import ProcessNode
from ...core.node.registry import find_node, open_node
from ...core.node.start.members_file import is_alone
from ...core.node.status_types import NodeStatus
from ...core.sqlite import forking
from ...core.sqlite.determinism.connections import SQLiteConnection
from ...core.sqlite.file.copying import copy_database
from ...core.sqlite.tables import load_state, read_base
from ..configuration import TEST, configure
from ..configuration.following import followed_by
from . import batches, locks
from .connections import connected, has_node, in_tests, require_node
from .files import DatabaseFile
from .relay import Relay

T = TypeVar("T")

NEWEST = frozenset({"current", "leader"})
"""The read levels that see every write that has returned."""


class Position(NamedTuple):
    """A state of the database. ``version`` counts the transactions, and a restore changes ``lineage``."""

    lineage: bytes
    version: int

    def includes(self, other: Position) -> bool:
        """Return whether this state equals ``other``, or is a later state of the same lineage."""
        return self.lineage == other.lineage and self.version >= other.version


def gateway(alias: str) -> Gateway:
    """Return the gateway to the node of the database ``alias``, and open the node if necessary.

    Raise ValueError if the alias uses another backend, or ImproperlyConfigured if its settings are invalid.
    """
    connection: Any = connections[alias]
    require_node(connection)
    configuration = connection.get_connection_params()["configuration"]
    return Gateway(open_node(configuration.node), configuration.read_only)


def is_standalone_beside_cluster(alias: str) -> bool:
    """Return whether each machine of the site's cluster has a database of its own under ``alias``.

    This opens no node. Raise ImproperlyConfigured if the settings are invalid.
    """
    if followed_by(alias) is not None or not has_node(connections[DEFAULT_DB_ALIAS]):
        return False
    site, own = (configure(each, connections.settings[each]).node for each in (DEFAULT_DB_ALIAS, alias))
    return is_alone(own) and not is_alone(site)


@dataclass(frozen=True, slots=True)
class Gateway:
    """The operations that a service, such as the cache, may perform on this process's node. Any thread may use them.

    A gateway's reads and writes are not part of the caller's transaction. The methods raise the driver's PEP 249
    exceptions, not Django's. Two gateways are equal if they refer to the same open node. The gateway of a
    read-only alias refuses writes and locks.
    """

    _node: ProcessNode
    _is_read_only: bool = field(default=False, compare=False)

    @classmethod
    def open(cls, config: NodeConfig) -> Gateway:
        """Return the gateway to the node with this configuration, and open the node if necessary."""
        return cls(open_node(config))

    @classmethod
    def find(cls, config: NodeConfig) -> Gateway | None:
        """Return the gateway to the node with this configuration, or None if this process has not opened it."""
        node = find_node(config)
        return None if node is None else cls(node)

    @classmethod
    def behind(cls, connection: Any) -> Gateway:
        """Return the gateway to a Django connection's node, connecting if necessary. The settings are not reread."""
        return cls(connected(connection).node)

    @property
    def config(self) -> NodeConfig:
        return self._node.config

    @property
    def closed(self) -> bool:
        """Whether the node was closed. The caller then needs a new gateway."""
        return self._node.closed

    def on_close(self, callback: Callable[[], object]) -> None:
        """Register ``callback`` to run when the node closes, after the queued writes have finished."""
        self._node.before_close.insert(0, callback)

    # ---- reading this node's file

    def rows(self, sql: str, values: tuple[Any, ...] = ()) -> list[Any]:
        """Return the rows of one SELECT. Raise Unavailable if, and only if, the node cannot be read at all."""
        pool = self._node.readers
        try:
            reader = pool.acquire()
        except (Error, apsw.Error) as error:
            raise Unavailable(str(error), getattr(error, "reason", "failed")) from error
        try:
            rows = reader.execute(sql, values).fetchall()
        except BaseException as error:
            pool.release(reader)
            if isinstance(error, apsw.Error):
                raise from_reader(error) from error
            raise
        pool.release_unchanged(reader)
        return rows

    def refused_writes(self) -> list[tuple[str, str]]:
        """Return the tables and views whose definitions get writes refused, each with the reason."""
        return self._node.views.refusals_of_schema()

    def require_content(self) -> None:
        """Wait until a new node has first caught up with its cluster. Raise Unavailable, sooner than a read would."""
        self._node.require_content()

    @contextmanager
    def reading(self) -> Iterator[SQLiteConnection]:
        """Lend a read-only connection whose statements all see one state of the database."""
        with borrowed(self._node.readers) as reader:
            reader.execute("BEGIN")
            yield reader

    @property
    def file(self) -> DatabaseFile:
        """The path of the node's database file, with the project's SQL functions that a connection needs."""
        return DatabaseFile(self.config.name, self.config.registrars)

    def readable_file(self) -> DatabaseFile:
        """Return :attr:`file` for another process to read. Raise Unavailable if the node may not serve reads now."""
        self._node.readers.permit()
        return self.file

    def copy_to(self, path: Path) -> None:
        """Copy the database into the new file ``path``. Raise Unavailable, NoSpace, OSError or apsw.Error."""
        self._node.readers.permit()
        copy_database(self.config.name, path, self.config.mode, lambda: None)

    # ---- this node's position in the log

    @staticmethod
    def lineage(reader: SQLiteConnection) -> bytes:
        """Return the lineage of the state that ``reader`` sees. A restore changes the lineage."""
        return read_base(reader).lineage

    def position(self) -> Position:
        """Return the state that a read would see if it began now."""
        with borrowed(self._node.readers) as reader:
            return Position(*read_base(reader)[:2])

    def reach(self, position: Position, *, timeout: float) -> bool:
        """Wait until this node has applied ``position``, and return True. Raise Unavailable or HostLost.

        Return False if the cluster does not have that state, for example because the database was restored since.
        """
        return self._node.reach(*position, timeout=timeout)

    def applied_index(self) -> int:
        """Return the index of the newest log entry in this node's file."""
        with borrowed(self._node.readers) as reader:
            return load_state(reader).applied_index

    def log_time(self, *, writes: bool = False) -> int:
        """Return the current log time, in milliseconds. Pass ``writes=True`` if the time is needed for a write."""
        return self._node.log_time(writes=writes)

    def catch_up(self, freshness: Freshness, timeout: float) -> None:
        """Wait until a new read would satisfy ``freshness``. Raise Unavailable or HostLost."""
        with closing(Readers(self._node.readers)) as readers:
            ensure(freshness, self._node, readers, timeout)

    def await_current(self, *, timeout: float) -> None:
        """As :meth:`read_barrier`, but without a message while the node has a read lease."""
        self._node.await_current(timeout=timeout)

    def read_barrier(self, *, timeout: float) -> None:
        """Wait until this node has applied every entry committed before the call. Raise Unavailable or HostLost."""
        self._node.read_barrier(timeout=timeout)

    def wait_for_entry(self, index: int, *, timeout: float) -> int:
        """Wait up to ``timeout`` seconds for an entry after ``index`` to be applied. Return the applied index."""
        return self._node.wait_for_entry(index, timeout=timeout)

    # ---- writing

    def require_writable(self, what: str = "this write") -> None:
        """Raise OperationalError if the alias is read-only."""
        if self._is_read_only:
            raise read_only_error(what)

    @property
    def batches(self) -> batches.Sender:
        """This process's queue of writes, which take effect in the order in which they were queued."""
        self.require_writable()
        return batches.sender(self._node, self.config.timeout)

    def relay(self) -> Relay:
        """Return a new queue of writes that survive the end of this process."""
        self.require_writable()
        return Relay(self._node)

    @property
    def hosting(self) -> bool:
        """Whether this process hosts the node. A host remains the host until the node is closed."""
        return self._node.hosting

    def is_in_transaction(self) -> bool:
        """Return whether this process has a write transaction open, apart from a batch. This calls :meth:`status`."""
        here = (self.config.address, os.getpid())
        found = self.status()["transactions"]
        return any((each["node"], each["process"]) == here and each["thread"] != batches.THREAD for each in found)

    def connect(self, timeout: float) -> Connection:
        """Open a PEP 249 connection, for example for :func:`.batches.run_together`. The caller must close it."""
        self.require_writable()
        return Connection(self._node, timeout=timeout, patient=False)

    # ---- locks

    def lock(
        self, name: str, *, lease: float, wait: float, claim: bytes | None = None, given_up: Event | None = None
    ) -> locks.Held:
        """Acquire a cluster-wide lock. :func:`.locks.take` explains the arguments."""
        self.require_writable("a lock")
        return locks.take(self._node, name, lease=lease, wait=wait, claim=claim, given_up=given_up)

    def fenced_environment(self, held: locks.Held) -> Mapping[str, str]:
        """Return environment variables that make a child process's writes fail once the lock ``held`` is lost."""
        return fences.environment(self.config.name, held.fence)

    # ---- monitoring

    def status(self) -> NodeStatus:
        """Return what `manage.py raft status` shows."""
        return self._node.status()

    def note(self, what: str, count: int = 1) -> None:
        """Add ``count`` to the metrics counter named ``what``. This never blocks or raises."""
        self._node.note(what, count)


class Registry(Generic[T]):
    """A mapping from each database alias to a service's object for that database, shared by all threads.

    ``create(alias, in_memory)`` builds an object, in the calling thread and under ``_mutex``. That mutex guards
    changes to ``opened``; reads need no lock. ``in_memory`` is true in a test without a test database, which must not
    touch the site's real data. ``closed(object)`` returns whether an object must be replaced.

    A registry is never garbage collected. In a forked child, the registry starts empty: it calls ``disown`` on each
    of the parent's objects, and never closes or frees them.
    """

    def __init__(
        self, create: Callable[[str, bool], T], closed: Callable[[T], bool], disown: Callable[[T], None]
    ) -> None:
        self._create = create
        self._closed = closed
        self._disown = disown
        self.opened: dict[str, tuple[object, T]] = {}
        self._mutex = threading.Lock()
        os.register_at_fork(after_in_child=self._forget_in_child)

    def get(self, alias: str) -> T:
        """Return the object for ``alias``. Create one at first use, after its node closed, or if NAME has changed."""
        if (found := self._current(alias)) is None:
            with self._mutex:
                if (found := self._current(alias)) is None:  # Another thread may have created the object.
                    found = self._create(alias, _in_memory(alias))
                    self.opened[alias] = _name_of(alias), found
        return found

    def _current(self, alias: str) -> T | None:
        known = self.opened.get(alias)
        return known[1] if known is not None and known[0] is _name_of(alias) and not self._closed(known[1]) else None

    def _forget_in_child(self) -> None:
        self._mutex = threading.Lock()  # The thread that held the old mutex does not exist in the child.
        for _, each in self.opened.values():
            self._disown(each)
        forking.keep_for_ever(self.opened)
        self.opened = {}


def _in_memory(alias: str) -> bool:
    return in_tests() and not connections.settings.get(alias, {}).get(TEST)


def _name_of(alias: str) -> object:
    return None if _in_memory(alias) else connections.settings.get(alias, {}).get("NAME")
