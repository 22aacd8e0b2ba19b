"""Clients of the services that depend on the log's order and the log's clock: queued writes and keys."""

from __future__ import annotations

from collections.abc import Mapping
from concurrent.futures import Future
from functools import partial
from typing import TYPE_CHECKING, Any

from django_raftsqlite import keys
from django_raftsqlite.backend.gateway.batches import Sender
from django_raftsqlite.backend.placeholders import driver_style
from django_raftsqlite.core.driver.connection import Connection
from django_raftsqlite.core.exceptions import CommitOutcomeUnknown, OperationalError

from .history import DONE, FAILED, UNKNOWN
from .world import Violation

if TYPE_CHECKING:
    from .clients import Client

TABLES = [sql for sql, _ in keys._TABLE.statements]
COUNT = (
    "UPDATE counter SET n = n + 1, plain = json_insert(plain, '$[#]', json_array(?, n)) WHERE k = ? RETURNING n - 1"
)
COUNT_TRIED = "INSERT INTO done SELECT ?, k, n, '', 0, '' FROM counter WHERE k = ? RETURNING n"
STAMP = "UPDATE account SET balance = balance WHERE id = 0 RETURNING raftsqlite_time()"


class Keys(keys.Namespace):
    """The real statements of keys, on a connection of the driver instead of Django's."""

    def __init__(self, connection: Connection) -> None:
        super().__init__("simulated")
        self._connection = connection

    def _write(self, sql: str, values: Mapping[str, Any], *, creates: bool = True) -> tuple[int, list[Any]]:
        return self._run(sql.format(now="raftsqlite_time()"), values)

    def _run(self, sql: str, values: Mapping[str, Any]) -> tuple[int, list[Any]]:
        cursor = self._connection.execute(*driver_style(sql, {"namespace": self.name, **values}))
        rows = cursor.fetchall()
        return cursor.rowcount, rows

    def _log_time(self, *, writes: bool = False) -> int:
        return self._connection.node.log_time(writes=writes)


class Services:
    """One client's use of the services. Each client has a separate queue, as a process would."""

    def __init__(self, client: Client, connection: Connection) -> None:
        self._client = client
        self._random = client.random
        self._simulation = client.simulation
        self._history = client.simulation.history
        self._sender = Sender(client.new_share(), client.simulation.scenario.timeout)
        self._keys = Keys(connection)
        self._open = 0

    # Queued writes

    def queue(self, _connection: Connection) -> None:
        """Queue batches that increment counters, some with a very short timeout, and wait for the answers."""
        chance, world = self._random, self._simulation.world
        for _ in range(chance.choice([1, 2, 3])):
            key, atomic = self._client.key(), chance.random() < 0.5
            operations = [self._history.begin(key) for _ in range(chance.choice([1, 2]))]
            self._history.queued(self._client.name, operations, atomic=atomic)
            sql = chance.choice([COUNT, COUNT, COUNT, COUNT_TRIED])
            self._client.note(f"queues {operations} on {key}")
            answers = self._sender.send(
                [(sql, (operation, key)) for operation in operations],
                atomic=atomic,
                timeout=chance.choice([0.05, None, None]),
            )
            self._open += 1
            # Check the answers outside the callback, because a future would swallow a violation.
            answers.add_done_callback(lambda done, o=operations: world.soon(partial(self._answered, o, done)))
            world.sleep(chance.expovariate(1 / 0.002))
        while not self._sender.flush() or self._open:
            world.sleep(0.001)

    def _answered(self, operations: list[int], done: Future[Any]) -> None:
        self._open -= 1
        if not self._client.process.alive:
            return
        error = done.exception()
        for operation, answer in zip(operations, [error] * len(operations) if error else done.result(), strict=True):
            if isinstance(answer, OperationalError):
                self._client.expect(answer)
                how = UNKNOWN if isinstance(answer, CommitOutcomeUnknown) else FAILED
            elif isinstance(answer, BaseException):
                raise answer
            else:
                how = DONE
                self._client.learn(operation, self._history.operations[operation][0], answer.rows[0][0] + 1)
            self._history.end(operation, how)
            self._client.note(f"{operation} {how}")

    # The log's clock

    def stamp(self, connection: Connection) -> None:
        """Write, and check that the write's log time is not earlier than that of any write acknowledged before."""
        history, known = self._history, self._history.stamped

        def act() -> None:
            ((stamp,),) = connection.execute(STAMP).fetchall()
            if stamp < known:
                raise Violation(f"{self._client.name} writes at log time {stamp}, after a write at {known}")
            history.stamped = max(history.stamped, stamp)

        self._client.unless_unavailable("stamp", act)

    def swap(self, _connection: Connection) -> None:
        """Compare and set an expiring key. Check that a version is replaced only once and that no TTL grows."""
        name, ttl = f"key{self._client.key()}", self._random.choice([0.05, 0.5, 30.0])
        history, restores = self._history, self._simulation.restores

        def act() -> None:
            entry = self._keys.entry(name)
            if entry is not None and entry.ttl > entry.value:
                raise Violation(f"{self._client.name} reads a key of {entry.value} s that has {entry.ttl} s left")
            if self._keys.set(name, ttl, ttl=ttl, version=0 if entry is None else entry.version) and entry:
                history.replaced[entry.version] += 1
                if history.replaced[entry.version] > 1 + restores.count:
                    raise Violation(f"{self._client.name} replaced a version of {name} that was replaced before")

        self._client.unless_unavailable(f"swap {name}", act)
