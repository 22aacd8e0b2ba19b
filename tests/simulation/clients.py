"""Simulated clients, which run writes, transactions and reads through the real DB-API and record the outcomes."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from django_raftsqlite.core.driver.connection import Connection
from django_raftsqlite.core.driver.freshness import LOCAL, Freshness, SeenState
from django_raftsqlite.core.exceptions import (
    CommitOutcomeUnknown,
    DatabaseError,
    Error,
    HostLost,
    IntegrityError,
    LeaseTimeout,
    LockLost,
    NotSupportedError,
    OperationalError,
    TransactionConflict,
    Unavailable,
    WriteAborted,
)
from django_raftsqlite.core.node.integrity.start_gate import MIN_WAIT_SECONDS
from django_raftsqlite.core.node.process import ProcessNode
from django_raftsqlite.core.sqlite.entry import Fence
from django_raftsqlite.core.sqlite.replay.locks import LockAction, LockRequest
from django_raftsqlite.core.sqlite.sql.classify import FOR_UPDATE

from .guests import Share
from .history import DONE, FAILED, NOTHING, TOKENS, UNKNOWN, Counter
from .machine import Machine
from .scenario import Scenario
from .services import TABLES, Services
from .shop import SHOP_TABLES, Shopper
from .world import Process, Violation

if TYPE_CHECKING:
    from .simulation import Simulation

SCHEMA = (
    # The column ``plain`` lists the operations that count by direct write. A write that fires the trigger needs a
    # dry run.
    "CREATE TABLE counter (k INTEGER PRIMARY KEY, n INTEGER NOT NULL, plain TEXT NOT NULL)",
    "CREATE TABLE done (op INTEGER NOT NULL, k INTEGER NOT NULL, n INTEGER NOT NULL, at TEXT, r, filler TEXT)",
    "CREATE TABLE account (id INTEGER PRIMARY KEY, balance INTEGER NOT NULL CHECK (balance >= 0))",
    "CREATE TABLE only (name TEXT UNIQUE)",
    "CREATE TABLE created (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT)",
    # Only another program or a damaged disk ever changes this table.
    "CREATE TABLE spare (id INTEGER PRIMARY KEY, text TEXT)",
)
ACCOUNTS, MONEY = 4, 100
SPARE = "what nobody writes to"
LEASE = 300
"""The lease of a lock, in milliseconds. Clients never renew a lease."""
CLOCKS_DIFFER = 1.08
"""The largest ratio between the clock rates of two processes; see Process."""
EXPECTED = (Unavailable, HostLost, LeaseTimeout, TransactionConflict, CommitOutcomeUnknown, LockLost, WriteAborted)


class Client:
    """A client thread of a process, with one connection to the node on the same machine."""

    def __init__(self, simulation: Simulation, machine: Machine, process: Process, share: Share, number: int) -> None:
        self.simulation = simulation
        self.machine = machine
        self.process = process
        self.name = f"{process.name}/{number}"
        self.random = simulation.chance(f"client {self.name}")
        self._demanded = LOCAL
        self._share = share

    def run(self) -> None:
        """Connect, then perform random actions until the workload ends."""
        while True:
            try:
                connection = Connection(
                    self._share, timeout=self.simulation.scenario.timeout, reads=lambda: self._demanded
                )
                break
            except Unavailable:
                if self.simulation.winding_down:
                    return
        try:
            self._work(connection)
            connection.close()
        except BaseException:
            leave_to_the_dead(connection)
            raise

    def _work(self, connection: Connection) -> None:
        actions: list[tuple[int, Callable[[Connection], None]]] = [
            (20, self._plain),
            (15, self._create),
            (15, self._autocommit),
            (30, self._transaction),
            (15, self._idling),
            (10, self._transfer),
            (20, self._read),
            (20, self._leader_read),
            (10, self._bounded_read),
            (10, self._session_read),
            (5, self._duplicate),
            (3, self._large),
            (1, self._schema),
            (30 * self.simulation.scenario.locks, self._lock),
            (60 * self.simulation.scenario.bulky, self._bulk),
        ]
        if self.simulation.scenario.services:
            services = Services(self, connection)
            actions += [(15, services.queue), (10, services.stamp), (20, services.swap)]
        if self.simulation.scenario.shop:
            actions.append((400, Shopper(self, connection).act))
        pace = self.random.choice([0.01, 0.03, 0.1])
        while not self.simulation.winding_down:
            (action,) = self.random.choices([a for _, a in actions], [w for w, _ in actions])
            self.simulation.world.sleep(self.random.expovariate(1 / pace))
            if self.simulation.winding_down:
                break
            self.simulation.began(self)
            action(connection)
            self.simulation.finished(self)

    @contextmanager
    def at_default_level(self) -> Iterator[None]:
        """Read at the level "current" in the block if the scenario has leases, as a READ COMMITTED site would."""
        self._demanded = Freshness("current") if self.simulation.scenario.leases else LOCAL
        try:
            yield
        finally:
            self._demanded = LOCAL

    def note(self, text: str) -> None:
        self.simulation.world.note(f"{self.name}: {text}")

    @staticmethod
    def expect(error: OperationalError) -> None:
        """Raise ``error`` unless an injected fault can explain the error."""
        if not isinstance(error, EXPECTED):
            raise error

    def new_share(self) -> ProcessNode:
        """Return another ProcessNode for the same node, with separate origins."""
        return ProcessNode(self._share.config, self._share._backends)

    def attempt(self, operation: int, what: str, act: Callable[[], Any]) -> Any:
        """Call ``act`` and record the outcome in the history. Return the result, or None after an expected error."""
        history = self.simulation.history
        self.note(f"{operation} {what}")
        try:
            value = act()
        except CommitOutcomeUnknown as error:
            how, why = UNKNOWN, str(error)
        except OperationalError as error:
            self.expect(error)
            how, why = FAILED, f"{type(error).__name__} {error}"
            history.conflicts += isinstance(error, TransactionConflict)
        else:
            history.end(operation, DONE)
            self.note(f"{operation} done {value}")
            return value
        history.end(operation, how)
        self.note(f"{operation} {how}")
        self.simulation.world.remark(why)
        return None

    def learn(self, operation: int, key: int, value: int) -> None:
        counter = (self.simulation.restores.era_of(operation), value)
        self.simulation.history.learn(key, counter)
        self.machine.show({key: counter})

    def key(self) -> int:
        return self.random.randrange(self.simulation.scenario.keys)

    def _filler(self) -> str:
        return "x" * self.random.randrange(self.simulation.scenario.payload)

    # Actions

    def _plain(self, connection: Connection) -> None:
        """Increment a counter with a direct write, which enters the log without a dry run."""
        self._count(
            connection,
            "UPDATE counter SET n = n + 1, "
            "plain = json_insert(plain, '$[#]', json_array(?, n, CURRENT_TIMESTAMP, random())) "
            "WHERE k = ? RETURNING n - 1",
        )

    def _create(self, connection: Connection) -> None:
        """Insert a row as the ORM's create() does, and read the row back. The loop thread may apply such a write."""
        name = self.random.randbytes(8).hex()
        try:
            rows = connection.execute('INSERT INTO "created" ("name") VALUES (?) RETURNING "id"', (name,)).fetchall()
            found = connection.execute("SELECT id FROM created WHERE name = ?", (name,)).fetchall()
        except CommitOutcomeUnknown:
            return
        except OperationalError as error:
            self.expect(error)
            return
        if found != rows and (found or not self.simulation.scenario.restores):
            raise Violation(f"{self.name} created the row {rows}, and finds {found}")

    def _bulk(self, connection: Connection) -> None:
        """Insert a large row or, less often, delete all large rows."""
        try:
            if self.random.random() < 0.05:
                connection.execute("DELETE FROM bulk")
            else:
                size = self.random.randrange(5_000 if self.simulation.scenario.small_parts else 60_000)
                connection.execute("INSERT INTO bulk (data) VALUES (?)", (bytes(size),))
        except CommitOutcomeUnknown:
            return
        except OperationalError as error:
            self.expect(error)

    def _autocommit(self, connection: Connection) -> None:
        """Increment a counter with one autocommit statement that reads and writes, and so needs a dry run first."""
        self._count(
            connection,
            "INSERT INTO done SELECT ?, k, n, CURRENT_TIMESTAMP, random(), ? FROM counter WHERE k = ? RETURNING n",
            self._filler(),
        )

    def _count(self, connection: Connection, sql: str, *others: str) -> None:
        """Increment a counter with ``sql``, which takes the operation and the key and returns the previous value."""
        key = self.key()
        operation = self.simulation.history.begin(key)

        def act() -> int:
            cursor = connection.cursor()
            cursor.execute(sql, (operation, *others, key))
            ((value,),) = cursor.fetchall()
            return int(value)

        value = self.attempt(operation, f"{sql.split(maxsplit=1)[0]} on {key}", act)
        if value is not None:
            self.learn(operation, key, value + 1)

    def _transaction(self, connection: Connection) -> None:
        """Read a counter, sometimes pause, and increment the counter, all in one interactive transaction."""
        key = self.key()
        operation = self.simulation.history.begin(key)
        chance = self.random

        def act() -> int:
            cursor = connection.cursor()
            cursor.execute(chance.choice(["BEGIN", "BEGIN", "BEGIN IMMEDIATE"]))
            try:
                ((value,),) = cursor.execute("SELECT n FROM counter WHERE k = ?", (key,)).fetchall()
                if chance.random() < 0.3:
                    self.simulation.world.sleep(chance.expovariate(1 / 0.02))
                if chance.random() < 0.3:
                    cursor.execute("SAVEPOINT s")
                    cursor.execute("INSERT INTO done VALUES (-1, ?, -1, '', 0, '')", (key,))
                    cursor.execute("ROLLBACK TO s")
                    cursor.execute("RELEASE s")
                if chance.random() < 0.1:
                    cursor.execute(f"SELECT n FROM counter WHERE k = ? {FOR_UPDATE}", (key,)).fetchall()
                if chance.random() < 0.05:
                    self.simulation.world.sleep(chance.uniform(0.2, 1.5))
                cursor.execute(
                    "INSERT INTO done VALUES (?, ?, ?, CURRENT_TIMESTAMP, random(), ?)",
                    (operation, key, value, self._filler()),
                )
                connection.commit()
            except Error:
                connection.rollback()
                raise
            return int(value)

        value = self.attempt(operation, f"transaction on {key}", act)
        if value is not None:
            self.learn(operation, key, value + 1)

    def _idling(self, connection: Connection) -> None:
        """Create rows, pause as if calling a service, and increment a counter. Check that the row ids are kept."""
        key, chance, world = self.key(), self.random, self.simulation.world
        operation = self.simulation.history.begin(key)
        given: dict[str, int] = {}

        def act() -> int:
            connection.execute("BEGIN")
            try:
                for _ in range(chance.choice([1, 1, 2])):
                    names = [chance.randbytes(8).hex() for _ in range(chance.choice([1, 1, 3]))]
                    sql = f"INSERT INTO created (name) VALUES {', '.join(['(?)'] * len(names))} RETURNING id"
                    given.update(zip(names, (id_ for (id_,) in connection.execute(sql, names)), strict=True))
                    long = connection.node.config.lease_timeout * 1.2  # enough to let other writers pass
                    is_long = chance.random() < 0.2 and long < self.simulation.scenario.seconds
                    world.sleep(long if is_long else chance.expovariate(20))
                ((value,),) = connection.execute("SELECT n FROM counter WHERE k = ?", (key,)).fetchall()
                connection.execute("INSERT INTO done VALUES (?, ?, ?, '', 0, '')", (operation, key, value))
                world.sleep(chance.expovariate(1 / 0.005))
                connection.commit()
            except Error:
                connection.rollback()
                raise
            return int(value)

        def check() -> None:
            sql = f"SELECT name, id FROM created WHERE name IN ({', '.join('?' * len(given))})"
            found = dict(connection.execute(sql, list(given)).fetchall())
            if found != given and (found or not self.simulation.scenario.restores):
                raise Violation(f"{self.name} created the rows {given}, and finds {found}")

        value = self.attempt(operation, f"idling on {key}", act)
        if value is not None:
            self.learn(operation, key, value + 1)
            self.unless_unavailable("look at its rows", check)

    def _transfer(self, connection: Connection) -> None:
        chance = self.random
        source, target = chance.sample(range(ACCOUNTS), 2)
        amount = chance.randrange(1, 60)

        def act() -> None:
            cursor = connection.cursor()
            cursor.execute("BEGIN")
            try:
                balances = dict(cursor.execute("SELECT id, balance FROM account").fetchall())
                self.check_money(balances)
                cursor.execute("UPDATE account SET balance = balance - ? WHERE id = ?", (amount, source))
                self.simulation.world.sleep(chance.choice([0.0, 0.0, 0.01]))
                cursor.execute("UPDATE account SET balance = balance + ? WHERE id = ?", (amount, target))
                connection.commit()
            except Error as error:
                connection.rollback()
                if not isinstance(error, IntegrityError):
                    raise

        self.unless_unavailable("transfer", act)

    def unless_unavailable(self, what: str, act: Callable[[], None]) -> bool:
        self.note(what)
        try:
            act()
        except OperationalError as error:
            self.expect(error)
            self.note(f"{what}: {type(error).__name__}")
            return False
        self.note(f"{what}: done")
        return True

    def check_money(self, balances: dict[int, int]) -> None:
        if sum(balances.values()) != ACCOUNTS * MONEY:
            raise Violation(f"{self.name} sees {balances}: money was lost or made")

    def _read(self, connection: Connection) -> None:
        """Check that a local read never goes back in time on one machine, even across crashes and restarts."""
        counters: dict[int, Counter] = {}
        shown = dict(self.machine.shown)
        if not self.unless_unavailable("read", lambda: counters.update(self.counters(connection))):
            return
        for key, value in shown.items():
            if counters.get(key, NOTHING) < value:
                raise Violation(
                    f"{self.machine.address} has shown or acknowledged {value} of {key}, and {self.name} reads "
                    f"{counters.get(key)}"
                )
        self._check_start(counters)
        if self.simulation.scenario.leases:  # A current read must include what a reader at any level has seen.
            for key, value in counters.items():
                self.simulation.history.learn(key, value)
        self.machine.show(counters)
        self.simulation.history.reads += 1

    def _check_start(self, counters: dict[int, Counter]) -> None:
        """Check that a read soon after a start sees every write that clients had seen committed before the start.

        The guarantee holds only until the member's wait for a leader could have timed out.
        """
        machine = self.machine
        soon = self.simulation.world.now - machine.booted < self.simulation.scenario.timeout / CLOCKS_DIFFER
        soon = soon and self.simulation.world.now - machine.booted < MIN_WAIT_SECONDS / CLOCKS_DIFFER
        if soon and self.process is machine.process and machine.could_always_apply:
            for key, value in self.simulation.history.known_at(machine.booted).items():
                if counters.get(key, NOTHING) < value:
                    raise Violation(f"{self.name} has just started, and reads {counters.get(key)}, not {value}")

    def _leader_read(self, connection: Connection) -> None:
        """Check that a leader read sees every write that any client had seen committed when the read began."""
        history = self.simulation.history
        known = dict(history.known)
        self._demanding_read(connection, Freshness("leader"), known)

    def _bounded_read(self, connection: Connection) -> None:
        """Check that a bounded read sees every write that any client had seen committed ``limit`` seconds earlier."""
        limit = self.random.choice([0.05, 0.3, 1.0, 3.0])
        known = self.simulation.history.known_at(self.simulation.world.now - limit * CLOCKS_DIFFER)
        self._demanding_read(connection, Freshness("bounded", limit), known)

    def _session_read(self, connection: Connection) -> None:
        """Check that a session read sees at least the state in a token from an earlier read on any machine."""
        tokens = self.simulation.history.tokens
        if not tokens:
            self._demanding_read(connection, Freshness("session"), {})
            return
        lineage, version, counters = self.random.choice(tokens)
        seen = SeenState(lineage, version)
        read = self._demanding_read(connection, Freshness("session", seen=seen), counters)
        if read and not seen.reached and self.simulation.history.tokens[-1][0] == lineage:
            raise Violation(f"{self.name}: the group has lost version {version}, which was read")

    def _demanding_read(self, connection: Connection, demanded: Freshness, known: dict[int, Counter]) -> bool:
        found: dict[int, Counter] = {}
        states: list[tuple[bytes, int]] = []

        def act() -> None:
            cursor = connection.cursor()
            cursor.execute("BEGIN")
            try:
                states.extend(cursor.execute("SELECT lineage, version FROM _raftsqlite_state").fetchall())
                found.update(self.counters(connection))
            finally:
                connection.rollback()

        self._demanded = demanded
        try:
            if not self.unless_unavailable(f"{demanded.level} read", act):
                return False
        finally:
            self._demanded = LOCAL
        for key, value in known.items():
            if found.get(key, NOTHING) < value:
                raise Violation(f"{self.name}: {demanded} gives {found.get(key)} for {key}, {value} was committed")
        history = self.simulation.history
        for key, value in found.items():
            history.learn(key, value)
        history.tokens = [*history.tokens[1 - TOKENS :], (*states[0], found)]
        self.machine.show(found)
        history.demanding_reads += 1
        return True

    def _lock(self, connection: Connection) -> None:
        """Take a lock and write under the lock. Check that tokens increase and that stale tokens are fenced off."""
        history, owner = self.simulation.history, self.random.randbytes(16)
        known, tokens = history.locked, [0]

        def ask(act: LockAction) -> None:
            wish = LockRequest(act, "lock", owner, LEASE, self.name)
            tokens.append(self._share.request_lock(wish, timeout=self.simulation.scenario.timeout)[0])

        upgrading = any(machine.old for machine in self.simulation.there)
        try:
            self.unless_unavailable("lock", lambda: ask(LockAction.TRY))
        except NotSupportedError as error:
            # Locks work once all members are upgraded and the leader has learned of that (docs/upgrading.md).
            if "at most" in str(error) and not upgrading:
                raise
        token = tokens[-1]
        if not token:
            return
        if token <= known:
            raise Violation(f"{self.name} has a lock with token {token}, and {known} was given before it asked")
        history.locked = max(history.locked, token)
        self.simulation.world.sleep(self.random.expovariate(1000 / LEASE))
        written = history.written

        def write() -> None:
            cursor = connection.cursor()
            cursor.execute("BEGIN")
            try:
                cursor.execute("INSERT INTO only VALUES (?)", (f"{self.name} with {token}",))
                connection.commit()
            except Error:
                connection.rollback()
                raise

        connection.fences = (Fence("lock", token),)
        try:
            if self.unless_unavailable(f"write with token {token}", write):
                if token < written:
                    raise Violation(f"{self.name} has written with token {token}, after {written} had")
                history.written = max(history.written, token)
        finally:
            connection.fences = ()
        if self.random.random() < 0.7:
            self.unless_unavailable("unlock", lambda: ask(LockAction.RELEASE))

    def counters(self, connection: Connection) -> dict[int, Counter]:
        if not self.simulation.restores.watched:
            rows = connection.cursor().execute("SELECT k, n FROM counter").fetchall()
            return {key: (0, value) for key, value in rows}
        rows = connection.cursor().execute("SELECT k, n, lineage FROM counter, _raftsqlite_state").fetchall()
        return {key: (self.simulation.restores.era(lineage), value) for key, value, lineage in rows}

    def _duplicate(self, connection: Connection) -> None:
        """Check that a duplicate insert raises IntegrityError in the client, whichever node applies the write."""

        def act() -> None:
            try:
                connection.cursor().execute("INSERT INTO only VALUES ('one')")
            except IntegrityError:
                pass
            else:
                raise Violation(f"{self.name} inserted what is unique, and there")

        self.unless_unavailable("duplicate", act)

    def _large(self, connection: Connection) -> None:
        """Run a transaction that is large enough to be split across log entries in scenarios with small parts."""
        key = self.key()
        operation = self.simulation.history.begin(key)

        def act() -> int:
            cursor = connection.cursor()
            cursor.execute("BEGIN IMMEDIATE")
            try:
                ((value,),) = cursor.execute("SELECT n FROM counter WHERE k = ?", (key,)).fetchall()
                for _ in range(3):
                    cursor.execute("INSERT INTO done VALUES (-2, ?, -1, '', 0, ?)", (key, "y" * 900))
                cursor.execute("DELETE FROM done WHERE op = -2")
                cursor.execute("INSERT INTO done VALUES (?, ?, ?, '', 0, '')", (operation, key, value))
                connection.commit()
            except Error:
                connection.rollback()
                raise
            return int(value)

        value = self.attempt(operation, f"large on {key}", act)
        if value is not None:
            self.learn(operation, key, value + 1)

    def _schema(self, connection: Connection) -> None:
        name = f"i{self.random.randrange(4)}"
        sql = self.random.choice([f"CREATE INDEX IF NOT EXISTS {name} ON done (k)", f"DROP INDEX IF EXISTS {name}"])
        self.unless_unavailable(sql, lambda: connection.cursor().execute(sql))


class CurrentReader(Client):
    """A client that only reads at the level "current", often enough to keep a read lease, and with some pauses."""

    def _work(self, connection: Connection) -> None:
        simulation, notes = self.simulation, self._share._backends._notes
        while not simulation.winding_down:
            simulation.world.sleep(self.random.expovariate(1 / (0.3 if self.random.random() < 0.02 else 0.015)))
            simulation.began(self)
            committed = simulation.checks.last_committed
            if self._demanding_read(connection, Freshness("current"), dict(simulation.history.known)):
                host = self.machine.host
                simulation.history.early_reads += host is not None and host._applied.index < committed
            simulation.finished(self)
            simulation.history.leased_reads += notes.pop("current_by_lease", 0)


def leave_to_the_dead(connection: Connection) -> None:
    """Mark the connection as unusable so that cleanup is skipped, as for a connection of a killed process."""
    connection.unusable = connection.unusable or Error("its process is dead")


def set_up(connection: Connection, scenario: Scenario) -> None:
    """Create and fill the tables in one transaction."""
    cursor = connection.cursor()
    cursor.execute("BEGIN IMMEDIATE")
    try:
        for sql in [*SCHEMA, *(TABLES if scenario.services else ()), *(SHOP_TABLES if scenario.shop else ())]:
            cursor.execute(sql)
        # The trigger increments the counter for every operation that any client inserts into ``done``.
        cursor.execute(
            "CREATE TRIGGER counting AFTER INSERT ON done WHEN new.op >= 0 BEGIN "
            "UPDATE counter SET n = n + 1 WHERE k = new.k; END"
        )
        cursor.executemany("INSERT INTO counter VALUES (?, 0, '[]')", [(key,) for key in range(scenario.keys)])
        cursor.executemany("INSERT INTO account VALUES (?, ?)", [(number, MONEY) for number in range(ACCOUNTS)])
        cursor.execute("INSERT INTO only VALUES ('one')")
        cursor.execute("INSERT INTO spare VALUES (1, ?)", (SPARE,))
        connection.commit()
    except DatabaseError:
        connection.rollback()
        raise
