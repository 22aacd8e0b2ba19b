"""Clients that share rows as code written for PostgreSQL does, at both isolation levels, and their invariants."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any

from django_raftsqlite.core.driver.connection import Connection
from django_raftsqlite.core.exceptions import Error, IntegrityError, LeaseTimeout, TransactionConflict
from django_raftsqlite.core.node.rows.lock_manager import TAKEN
from django_raftsqlite.core.sqlite.sql.classify import FOR_UPDATE, FOR_UPDATE_NOWAIT, FOR_UPDATE_SKIP_LOCKED

from .history import NOTHING
from .world import Violation

if TYPE_CHECKING:
    from .clients import Client

_ID = "id INTEGER PRIMARY KEY AUTOINCREMENT"
SHOP_TABLES = (
    f"CREATE TABLE purchase ({_ID}, name TEXT)",
    f"CREATE TABLE tag ({_ID}, name TEXT UNIQUE)",
    f"CREATE TABLE event ({_ID})",
    f"CREATE TABLE seat ({_ID}, event INTEGER REFERENCES event DEFERRABLE INITIALLY DEFERRED, number INTEGER)",
    f"CREATE TABLE job ({_ID}, open INTEGER)",
    f"CREATE TABLE result ({_ID}, job INTEGER)",
    "INSERT INTO event VALUES (1)",
    "INSERT INTO job (open) VALUES (1), (1)",
)
ANOMALIES = {
    "a seat was sold twice": "SELECT event, number FROM seat GROUP BY 1, 2 HAVING count(number) > 1",
    "a seat has no event": "SELECT id FROM seat WHERE event NOT IN event",
    "a job did not run once": "SELECT id FROM job WHERE open + (SELECT count(*) FROM result WHERE job = job.id) != 1",
}
"""The queries that find no rows in any committed state, including a restored one."""

READ_COMMITTED = "read committed"
MODES = ("DEFERRED", "IMMEDIATE", READ_COMMITTED)
TAG_SECONDS = 0.3
"""The time for which all clients ask for the same tag."""


class Books:
    """The record of what all shoppers were told.

    - ``open_ids`` maps each purchase's id to the shopper whose open transaction was given that id.
    - ``reserved`` and ``bought`` map a purchase's name to its id, once that is reserved or committed.
    - ``tags`` has the id with which each tag was committed, and ``outcomes`` counts how transactions ended.
    """

    def __init__(self) -> None:
        self.open_ids: dict[int, Client] = {}
        self.reserved: dict[str, int] = {}
        self.bought: dict[str, int] = {}
        self.tags: dict[str, int] = {}
        self.outcomes: Counter[str] = Counter()

    def check(self, connection: Connection, *, restored: bool) -> None:
        """Check the final content. Raises Violation."""
        for anomaly, sql in ANOMALIES.items():
            if rows := connection.execute(sql).fetchall():
                raise Violation(f"{anomaly}: {rows}")
        names = dict(connection.execute("SELECT id, name FROM purchase").fetchall())
        for name, given in self.bought.items():
            if names.get(given) != name and (name in names.values() or not restored):
                raise Violation(f"the purchase {name} was committed with the id {given}, and does not have it")
        for name, given in self.reserved.items():
            if names.get(given, name) != name and not restored:
                raise Violation(f"the id {given} was reserved for {name}, and went to {names[given]}")


class Shopper:
    """One client's transactions on shared rows. They also use the counters and accounts of all other clients.

    Under any fault, a transaction that commits must be right. While the run is *calm* (see Faults), no id may be
    given twice, and only a deadlock or a second change of leader may end a READ COMMITTED transaction.
    """

    def __init__(self, client: Client, connection: Connection) -> None:
        self._client = client
        self._connection = connection
        self._random = client.random
        self._simulation = client.simulation
        self._books = client.simulation.books

    def act(self, _connection: Connection) -> None:
        """Perform one random action."""
        counting = [self._invoice, self._invoice, self._save]
        others = [self._buy, self._get_or_create, self._transfer, self._book, self._work] * 2
        action: Any = self._random.choice([*counting, *others, self._cancel, self._watch])
        with self._client.at_default_level():
            if action in counting:
                self._count(action)
            else:
                self._client.unless_unavailable(action.__name__, action)

    def _rows(self, sql: str, *parameters: Any) -> list[Any]:
        return self._connection.execute(sql, parameters).fetchall()

    def _pause(self) -> None:
        """Wait as for another service, in rare cases for longer than ``lease_timeout``."""
        chance, long = self._random, 1.3 * self._simulation.scenario.lease_timeout
        self._simulation.world.sleep(
            long if chance.random() < 0.03 else chance.choice([0, 0.02, 0.1]) * chance.random()
        )

    @contextmanager
    def _atomic(self, mode: str | None = None, *, may_deadlock: bool = False) -> Iterator[None]:
        connection, elections = self._connection, self._simulation.checks.elections
        mode = mode or self._random.choices(MODES, [3, 1, 12])[0]
        connection.read_committed = mode == READ_COMMITTED
        try:
            connection.execute("BEGIN" if connection.read_committed else f"BEGIN {mode}")
            self._client.note(f"{mode} {connection.transaction.activity.id}")
            if connection.read_committed and self._random.random() < 0.15:
                connection.transaction._has_no_view = True  # so it escalates to the write lease, as a long one does
            yield
            connection.commit()
            self._books.outcomes[mode] += 1
        except Error as error:
            self._simulation.world.remark(str(error))
            deadlock = "deadlock" in str(error)
            self._books.outcomes["deadlock"] += deadlock
            failed = isinstance(error, TransactionConflict | LeaseTimeout) and not (deadlock and may_deadlock)
            missed_a_leader = TAKEN in str(error) and self._simulation.checks.elections > elections + 1
            if failed and not missed_a_leader and mode == READ_COMMITTED and self._simulation.faults.calm:
                raise Violation(f"{self._client.name} fails at read committed without a fault: {error}") from error
            connection.rollback()
            raise
        finally:
            connection.read_committed = False

    @contextmanager
    def _undone(self) -> Iterator[None]:
        self._rows("SAVEPOINT undone")
        yield
        self._pause()
        self._rows("ROLLBACK TO undone")
        self._rows("RELEASE undone")

    # Counters, which History checks

    def _count(self, increment: Callable[[int, int], int]) -> None:
        key = self._client.key()
        operation = self._simulation.history.begin(key)

        def act() -> int:
            with self._atomic(may_deadlock=True):  # the table "done" has ids that can only be locked
                if self._random.random() < 0.2:
                    with self._undone():
                        self._rows("UPDATE counter SET n = n + 100 WHERE k = ?", self._client.key())
                return increment(operation, key)

        if (value := self._client.attempt(operation, f"{increment.__name__} on {key}", act)) is not None:
            self._client.learn(operation, key, value + 1)

    def _invoice(self, operation: int, key: int) -> int:
        """Draw a number by an UPDATE and a plain read, which a revalidation does not repeat."""
        self._rows("UPDATE counter SET n = n + 1 WHERE k = ?", key)
        ((value,),) = self._rows("SELECT n - 1 FROM counter WHERE k = ?", key)
        self._pause()
        sql = "UPDATE counter SET plain = json_insert(plain, '$[#]', json_array(?, ?)) WHERE k = ?"
        self._rows(sql, operation, value, key)
        self._pause()
        return value

    def _save(self, operation: int, key: int) -> int:
        """Lock a counter, and let a trigger increment it."""
        ((value,),) = self._rows(f"SELECT n FROM counter WHERE k = ? {FOR_UPDATE}", key)
        self._pause()
        self._rows("INSERT INTO done VALUES (?, ?, ?, '', random(), '')", operation, key, value)
        self._pause()
        return value

    def _watch(self) -> None:
        """Check that each read sees what was committed before it began, also after the transaction has written."""
        stale = []
        with self._atomic(READ_COMMITTED):
            for number in range(4):
                if number == 2:
                    self._rows("INSERT INTO job (open) VALUES (1)")
                known = dict(self._simulation.history.known)
                found = self._client.counters(self._connection)
                stale += [(key, found[key], value) for key, value in known.items() if found.get(key, NOTHING) < value]
                if stale and not self._connection.transaction.session:
                    break
                self._pause()
        # A node that is cut off learns only at COMMIT that it has lost the write lease.
        if stale:
            raise Violation(f"{self._client.name} has read less than was committed (key, read, committed): {stale}")

    # Ids and unique values

    def _buy(self) -> None:
        """Create rows and pause, in any mode. Check that no other row gets their ids."""
        books, kept, given = self._books, {}, {}

        def create() -> dict[str, int]:
            name = self._random.randbytes(8).hex()
            ((given[name],),) = self._rows("INSERT INTO purchase (name) VALUES (?) RETURNING id", name)
            other = books.open_ids.setdefault(given[name], self._client)
            if other is not self._client and other.process.alive and self._simulation.faults.calm:
                raise Violation(f"{self._client.name} gets the id {given[name]}, which {other.name} was given")
            return {name: given[name]}

        def forget() -> None:
            books.open_ids = {each: who for each, who in books.open_ids.items() if who is not self._client}

        if self._random.random() < 0.3:
            books.bought |= create()
            forget()
            return
        with self._atomic(self._random.choice(MODES)):
            try:
                for _ in range(self._random.choice([1, 2])):
                    kept |= create()
                    self._pause()
                    ids = {
                        each.last for each, safe in self._connection.transaction.given_ids().items() if safe is True
                    }
                    books.reserved |= {name: each for name, each in kept.items() if each in ids}
                if self._random.random() < 0.2:
                    with self._undone():
                        create()
            finally:
                forget()
        books.bought |= kept

    def _get_or_create(self) -> None:
        """Do what Django's get_or_create() does, inside or outside of a transaction."""
        name = str(int(self._simulation.world.now / TAG_SECONDS))
        get, create = "SELECT id FROM tag WHERE name = ?", "INSERT INTO tag (name) VALUES (?) RETURNING id"
        if self._random.random() < 0.3:
            with self._atomic(READ_COMMITTED):
                self._rows("SAVEPOINT creating")
                try:
                    rows = self._rows(get, name) or self._rows(create, name)
                except IntegrityError:
                    self._rows("ROLLBACK TO creating")
                    rows = self._rows(get, name)
                self._pause()
        elif not (rows := self._rows(get, name)):
            try:
                with self._atomic(self._random.choice(MODES)):
                    rows = self._rows(create, name)
            except IntegrityError:
                self._books.outcomes["lost race"] += 1
                rows = self._rows(get, name)
        if self._simulation.restores.count:
            return
        if not rows:
            raise Violation(f"{self._client.name} cannot create the tag {name}, and does not find it")
        if self._books.tags.setdefault(name, rows[0][0]) != rows[0][0]:
            raise Violation(f"the tag {name} has the ids {self._books.tags[name]} and {rows[0][0]}")

    # Locking reads

    def _transfer(self) -> None:
        """Lock two accounts in either order, and save balances that were computed here."""
        with self._atomic(may_deadlock=True):
            balances = {}
            for account in self._random.sample(range(3), 2):
                ((balances[account],),) = self._rows(
                    f"SELECT balance FROM account WHERE id = ? {FOR_UPDATE}", account
                )
                self._pause()
            amount = self._random.randint(0, next(iter(balances.values())))
            for (account, balance), change in zip(balances.items(), (-amount, amount), strict=True):
                self._rows("UPDATE account SET balance = ? WHERE id = ?", balance + change, account)
            seen = dict(self._rows("SELECT id, balance FROM account"))
            if self._simulation.faults.calm:
                self._client.check_money(seen)
        # A transaction whose node has stalled may learn only at COMMIT that others have had its rows.
        self._client.check_money(seen)

    def _book(self) -> None:
        """Sell the next seat with the event's row as a mutex, or add an unnumbered seat without any lock."""
        ((event,),) = self._rows("SELECT max(id) FROM event")
        select, insert = "SELECT id FROM event WHERE id = ?", "INSERT INTO seat (event, number) VALUES (?, ?)"
        if self._random.random() < 0.2:
            with suppress(IntegrityError), self._atomic():  # the event may be cancelled before the COMMIT
                self._rows(insert, event, None)
                self._pause()
            return
        locking = [f"{select} {FOR_UPDATE}", "UPDATE event SET id = id WHERE id = ? RETURNING id"]
        with self._atomic():
            try:
                found = self._rows(self._random.choice([*locking, f"{select} {FOR_UPDATE_NOWAIT}"]), event)
            except LeaseTimeout as error:
                if "NOWAIT" not in str(error):
                    raise
                return
            if found:
                ((sold,),) = self._rows("SELECT count(number) FROM seat WHERE event = ?", event)
                self._pause()
                self._rows(insert, event, sold)
                self._pause()

    def _cancel(self) -> None:
        """Replace the event, and delete its seats as Django's cascade does."""
        with self._atomic():
            for (event,) in self._rows(f"SELECT id FROM event {FOR_UPDATE}"):
                self._rows("DELETE FROM seat WHERE event = ?", event)
                self._pause()
                self._rows("DELETE FROM event WHERE id = ?", event)
                self._rows("INSERT INTO event VALUES (?)", event + 1)
                self._pause()

    def _work(self) -> None:
        """Add a job to the queue, and run the first one that is not locked."""
        self._rows("INSERT INTO job (open) VALUES (1)")
        with self._atomic():
            for (job,) in self._rows(f"SELECT id FROM job WHERE open ORDER BY id LIMIT 1 {FOR_UPDATE_SKIP_LOCKED}"):
                self._pause()
                self._rows("UPDATE job SET open = 0 WHERE id = ?", job)
                self._rows("INSERT INTO result (job) VALUES (?)", job)
