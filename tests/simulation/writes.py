"""The writes that applications make while operators work on the machines, and the checks that none is lost."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from django_raftsqlite.core.driver.connection import Connection
from django_raftsqlite.core.exceptions import CommitOutcomeUnknown, OperationalError
from tests.support.written import LAST, TABLE, WRITE, Written, listed, members

from .world import Violation

if TYPE_CHECKING:
    from .operators import Operators, Server

_NO_FILES = ("-shm", "/lock", "/socket")


def copy_of(folder: Path) -> dict[str, bytes]:
    """Return an image of a disk's folder: the content of each file, by relative path."""
    return {
        str(path.relative_to(folder)): path.read_bytes()
        for path in sorted(folder.rglob("*"))
        if path.is_file() and not str(path).endswith(_NO_FILES)
    }


class Writes:
    """The record of the applications' writes, each of which belongs to one site or to both.

    A write whose last copy an operator destroyed is no longer expected to exist.
    """

    def __init__(self, operators: Operators) -> None:
        self._operators = operators
        self._written = Written()
        self._sites: dict[str, set[str]] = {}
        self.counts = {"acknowledged": 0, "served": 0, "told": 0, "destroyed": 0}

    def make_table(self, connection: Connection) -> None:
        """Create the table that the applications write to."""
        connection.cursor().execute(TABLE)

    def write(self, machine: Server, connection: Connection, *, by_statement: bool) -> bool:
        """Insert a row after the newest row, and return whether the application should continue writing."""
        name = self._written.name()
        self._sites[name] = {machine.site}
        note = self._operators.world.note
        try:
            cursor = connection.cursor()
            if by_statement:
                ((behind,),) = cursor.execute(WRITE, (name,)).fetchall()
            else:
                cursor.execute("BEGIN IMMEDIATE")
                behind = next(iter(cursor.execute(LAST).fetchall()), (None,))[0]
                cursor.execute("INSERT INTO written (name, behind) VALUES (?, ?)", (name, behind))
                connection.commit()
        except OperationalError as error:
            note(f"{machine.address}: {name} {type(error).__name__}")
            self._operators.world.remark(str(error))
            with suppress(OperationalError):
                connection.rollback()
            return isinstance(error, CommitOutcomeUnknown)
        note(f"{machine.address}: {name} is written behind {behind}")
        self._written.acknowledge(name, behind, machine.address)
        self.counts["acknowledged"] += 1
        return True

    # Operator actions

    def copied(self, site: str) -> None:
        """Record that ``site`` was copied: the site's writes so far now belong to both sites, later writes to one."""
        for sites in self._sites.values():
            if site in sites:
                sites.update("ns")

    def put_on(self, machine: Server) -> None:
        """Record that an operator replaced a machine's file. A sole member keeps only the new file's rows."""
        if len(members(machine.database).all) > 1:
            return
        found = self.rows(machine)
        for name in found:
            self._sites[name].add(machine.site)
        others = [each for each in self._operators.machines if each is not machine]
        self._give_up(self._on_disk(machine) - set(found) - set().union(*map(self._on_disk, others)))

    def excuse(self) -> None:
        """Stop expecting the writes whose last copy the latest operator action destroyed."""
        self._give_up(self._written.acknowledged - self._everywhere())

    def _give_up(self, names: set[str]) -> None:
        gone = self._written.acknowledged & names
        self.counts["destroyed"] += len(gone)
        self._written.acknowledged -= gone
        if gone:
            self._operators.world.note(f"people destroyed the last copies of {listed(gone)}")

    # Invariants

    def look(self, when: str) -> None:
        """Check that every acknowledged write that no operator destroyed is still on some disk. Raises Violation."""
        lost = self._written.acknowledged - self._everywhere()
        if lost:
            raise Violation(f"{when}: {listed(lost)} were acknowledged, and are on no disk any more")

    def check(self) -> None:
        """Check the invariants that :mod:`.operators` lists. Raises Violation or Mixed."""
        self.look("in the end")
        machines = self._operators.machines
        served: set[str] = set()
        for machine in machines:
            if machine.serves:
                rows = self.rows(machine)
                served.update(rows)
                strange = {name for name in rows if machine.site not in self._sites[name]}
                if strange:
                    raise Violation(f"{machine.address} has rows of the other site: {listed(strange)}")
        acknowledged = self._written.acknowledged
        missing = acknowledged - served
        self.counts["served"], self.counts["told"] = len(acknowledged & served), len(missing)
        said = {machine.address: machine.says for machine in machines}
        for name in sorted(missing):
            where = [machine.address for machine in machines if name in self._on_disk(machine)]
            if not any(said[address] or any(address in text for text in said.values()) for address in where):
                raise Violation(f"{name} was acknowledged, lies on {', '.join(where)}, and nobody says so: {said}")
        for machine in machines:
            self._compare(machine)

    def _compare(self, machine: Server) -> None:
        """Check that a follower holds the same rows as the leader, unless one of the two reports a problem."""
        replica = machine.replica
        if replica is None or machine.says or replica.leader in (None, machine.address):
            return
        leader = next((each for each in self._operators.machines if each.address == replica.leader), None)
        if leader is None or leader.replica is None or leader.says:
            return
        if self.rows(machine) != self.rows(leader):
            raise Violation(f"{machine.address} follows {leader.address}, and holds something else")

    def rows(self, machine: Server) -> list[str]:
        """Return the names of the rows in a machine's database. Raises Mixed."""
        return self._written.rows(machine.database, waiting=not machine.replaced)

    def _on_disk(self, machine: Server) -> set[str]:
        return self._written.on_disk(machine.database, waiting=not machine.replaced)

    def _everywhere(self) -> set[str]:
        return set().union(*map(self._on_disk, self._operators.machines))
