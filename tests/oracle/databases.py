"""The two databases with their clients. Each can tell when all running statements have ended or wait for a lock."""

from __future__ import annotations

import multiprocessing
import time
from abc import ABC, abstractmethod
from collections.abc import Collection, Mapping, Sequence
from contextlib import ExitStack, nullcontext
from multiprocessing.connection import Connection, wait
from pathlib import Path
from typing import Any

import networkx
import psutil
import psycopg

from tests.support.deadlines import scaled
from tests.support.ports import free_ports
from tests.support.postgresql import running_postgresql

from .client import DEADLOCK, LOOK, RESTART, RETRY, Report, serve
from .imitations import Imitation, locks_a_table, may_be_passed, waits_for_found_rows

CLIENTS = "ABCDE"
MORE_CLIENTS = "abcdefghijklmnopqrstuvwxy"
OBSERVERS = "123"
"""A thread in each host, which looks at its lock manager."""
POLL_SECONDS = 0.01


class Database(ABC):
    """A database with the shop's tables, and a client for each letter of CLIENTS. ``stack`` closes all of it."""

    def __init__(self, stack: ExitStack, *, compatibility: bool, crowd: bool) -> None:
        self.crowd = MORE_CLIENTS * crowd
        self._stack = stack
        self._compatibility = compatibility
        self._pipes: dict[str, Connection] = {}
        self.imitations: tuple[Imitation, ...] = ()
        self.reports: dict[str, Report] = {}
        self.had_a_race = False  # whether the order of waiters or victims may have mattered in the last step
        self.busy = False  # whether the programs have loops, and transactions behave as long jobs

    def _start_process(self, database: dict[str, Any], clients: str) -> None:
        context, theirs = multiprocessing.get_context("spawn"), {}
        for name in clients:
            ours, theirs[name] = context.Pipe()
            self._pipes[name] = self._stack.enter_context(ours)
        process = context.Process(target=serve, args=(database, theirs, self._compatibility))
        process.start()
        self._stack.callback(process.join)
        self._stack.callback(process.kill)
        for pipe in theirs.values():
            pipe.close()

    def ask(self, clients: Sequence[str], *request: Any) -> list[Any]:
        """Send a request to some clients, and return their answers."""
        for name in clients:
            self._pipes[name].send(request)
        for name in clients:
            assert self._pipes[name].poll(scaled(60)), f"{name} does not answer {request}"
        return [self._pipes[name].recv() for name in clients]

    def step(self, client: str, waiting: Sequence[str], victims: Sequence[str]) -> dict[str, Report]:
        """Run a client's next statement, and return the reports of all clients whose statements ended."""
        self._pipes[client].send(None)
        return self._settle([client, *waiting])

    def _settle(self, clients: Sequence[str]) -> dict[str, Report]:
        """Wait until each client has reported, or waits for a lock."""
        running, deadline = set(clients), time.monotonic() + scaled(15)
        while running:
            ready = wait([self._pipes[name] for name in running], POLL_SECONDS)
            for name in [name for name in running if self._pipes[name] in ready]:
                self.reports[name] = self._pipes[name].recv()
                running.remove(name)
            if not ready and self._all_wait(running):
                break
            assert time.monotonic() < deadline, f"the statements of {running} neither end nor wait: {self}"
        return {name: self.reports[name] for name in sorted(set(clients) - running)}

    @abstractmethod
    def _all_wait(self, clients: set[str]) -> bool:
        """Return whether none of the clients can go on until another client does."""


class ThreeNodes(Database):
    """Three nodes. A and B are threads of one host process, C and D host the others, and E is attached to D."""

    def __init__(self, stack: ExitStack, folder: Path, *, crowd: bool = False, **options: Any) -> None:
        super().__init__(stack, compatibility="compatibility" in options, crowd=crowd)
        peers = [f"127.0.0.1:{port}" for port in free_ports(3)]
        options = {"peers": peers, "secret": "s" * 32, "timeout": scaled(20), "election_timeout": 3, **options}
        nodes = [
            {"ENGINE": "django_raftsqlite", "NAME": folder / f"{n}.sqlite3", "OPTIONS": {"node": peer, **options}}
            for n, peer in enumerate(peers)
        ]
        for number, clients in enumerate(("AB1", "C2", "D3")):
            self._start_process(nodes[number], clients + self.crowd[number::4])
        self.ask("ACD", "query", "SELECT 1")
        self._start_process(nodes[-1], "E" + self.crowd[3::4])
        self.ask("E", "create_tables")

    def __str__(self) -> str:
        return str(self.ask(OBSERVERS, "wait_for_graph"))

    def _all_wait(self, clients: set[str]) -> bool:
        waits = next(filter(None, self.ask(OBSERVERS, "wait_for_graph")), {})
        # The release after a ROLLBACK may still be on its way.
        active = clients | {name for name, report in self.reports.items() if report.in_transaction}
        current = waits.keys() <= active
        return current and all(map(waits.get, clients)) and not _deadlocked(waits)


class Postgresql(Database):
    """One server, on which the caller decides what PostgreSQL leaves to chance.

    The sessions that one COMMIT wakes would race. So they are suspended during a step, and resumed one at a time, in
    the order of ``waiting``. Any member of a deadlock can be its victim, so one is cancelled, preferably
    the last of ``victims``.
    """

    _OPTIONS = (
        "-c deadlock_timeout=1h -c synchronous_commit=off -c enable_seqscan=off -c enable_bitmapscan=off -c jit=off"
    )

    def __init__(self, stack: ExitStack, *, compatibility: bool = False, crowd: bool = False) -> None:
        super().__init__(stack, compatibility=compatibility, crowd=crowd)
        database = stack.enter_context(running_postgresql()).new_database()
        login = {key: database[key.upper()] for key in ("host", "port", "user", "password")}
        self._observer = stack.enter_context(psycopg.connect(dbname=database["NAME"], autocommit=True, **login))
        self._start_process({**database, "OPTIONS": {"options": self._OPTIONS}}, clients := CLIENTS + self.crowd)
        pids = self.ask(clients, "query", "SELECT pg_backend_pid()")
        self._sessions = dict(zip(clients, map(psutil.Process, pids), strict=True))
        self.ask("A", "create_tables")

    def step(self, client: str, waiting: Sequence[str], victims: Sequence[str]) -> dict[str, Report]:
        reports: dict[str, Report] = {}
        restarts = {Imitation.CHECKS_ANEW, Imitation.FREES_UNMATCHED}.issubset(self.imitations)
        stale = {name for name in waiting if restarts and self.reports[name].verb != "COMMIT"}
        try:
            for name in waiting:
                self._sessions[name].suspend()
            self._pipes[client].send(None)
            running: str | None = client
            self.had_a_race, sent_back = False, set[str]()
            while running:
                sent_back.discard(running)
                self._sessions[running].resume()
                reports |= self._settle([running])
                if running not in reports and running in stale:  # it has woken, and waits for a second row
                    stale.remove(running)
                    self._restart(running)
                    continue
                if running not in reports:
                    self._sessions[running].suspend()
                    self._pipes[running].send("waited")
                left = [name for name in (*waiting, client) if name not in reports]
                waits = self._waits() if left else {}
                while left and self._send_back(waits, left, sent_back):
                    waits = self._waits()
                if not reports.keys().isdisjoint(waiting) and self._line_up_again(waits, left, sent_back):
                    waits = self._waits()
                running = next((name for name in sorted(left, key=sent_back.__contains__) if not waits[name]), None)
                if running is None and (circle := _deadlocked(waits)):
                    alone = {name for name in circle if not self.reports[name].in_transaction}
                    preferred = [name for name in victims if name in circle]
                    running = preferred[-1] if preferred else max(alone or circle, key=left.index)
                    self._cancel(running)
                elif running is None and (running := next((n for n in reports if reports[n].verb == RETRY), None)):
                    del reports[running]
                    self._pipes[running].send(None)
                self.had_a_race |= running is not None
        finally:
            for name in (*waiting, client):
                self._sessions[name].resume()
        return dict(sorted(reports.items()))

    def run_alone(self, client: str, *, is_victim: bool, obstacles: Sequence[str] = ()) -> Report:
        """Run a client's next statement while the ``obstacles`` lock rows. It fails if it has to wait."""
        with self._observer.transaction() if obstacles else nullcontext():
            for sql in obstacles:
                self._observer.execute(sql)
            self._pipes[client].send(DEADLOCK if is_victim else None)
            if not self._settle([client]):
                self._cancel(client)
                self.reports[client] = self._pipes[client].recv()
        return self.reports[client]

    def look(self, client: str) -> None:
        """Let a client look for the rows of its next statement, which then takes no others."""
        self._pipes[client].send(LOOK)
        self._pipes[client].recv()

    def _send_back(self, waits: Mapping[str, list[str]], left: Sequence[str], sent_back: set[str]) -> bool:
        """Take the woken statements that may be passed out of the others' way. Return whether any were.

        Those that were ``sent_back`` have not begun again, so PostgreSQL would ignore their cancellation.
        """
        found = [
            name
            for name in left
            if not waits[name] and name not in sent_back
            if any(
                may_be_passed(
                    self.reports[name].sql,
                    self.reports[other].sql,
                    self.imitations,
                    first=other == left[0],
                    has_locks=self.reports[other].in_transaction,
                )
                for other in left
                if name in waits[other]
            )
        ]
        for name in found:
            self._restart(name, suspended=True)
            sent_back.add(name)
        return bool(found)

    def _line_up_again(self, waits: Mapping[str, list[str]], left: Sequence[str], sent_back: set[str]) -> bool:
        """Put the woken statements behind an earlier waiter for a table, although another has passed that."""
        passed = (
            place for place, name in enumerate(left) if name in sent_back and locks_a_table(self.reports[name].sql)
        )
        later = left[next(passed, len(left)) :]
        woken = (name for name in later if not waits[name] and name not in sent_back)
        found = [name for name in woken if waits_for_found_rows(self.reports[name].sql)]
        for name in found:
            self._restart(name, suspended=True)
            sent_back.add(name)
        return bool(found)

    def _restart(self, client: str, *, suspended: bool = False) -> None:
        self._pipes[client].send(RESTART)
        self._cancel(client)
        assert self._pipes[client].recv().verb == RETRY
        if suspended:
            self._sessions[client].suspend()
        self._pipes[client].send(None)

    def _cancel(self, client: str) -> None:
        self._observer.execute("SELECT pg_cancel_backend(%s)", [self._sessions[client].pid])
        self._sessions[client].resume()
        assert self._pipes[client].poll(scaled(15)), f"{client} was not cancelled"

    def _waits(self) -> dict[str, list[str]]:
        names = {session.pid: name for name, session in self._sessions.items()}
        rows = self._observer.execute("SELECT pid, pg_blocking_pids(pid) FROM unnest(%s::int[]) pid", [list(names)])
        return {names[pid]: [names[each] for each in others if each in names] for pid, others in rows}

    def _all_wait(self, clients: set[str]) -> bool:
        # A session that is not asleep yet may hold an internal lock, and must not be suspended.
        waits = self._waits()
        return all(waits[name] and self._sessions[name].status() == psutil.STATUS_SLEEPING for name in clients)


def _deadlocked(waits: Mapping[str, Collection[str]]) -> set[str]:
    """Return the clients that wait in a circle."""
    return {
        name
        for circle in networkx.strongly_connected_components(networkx.DiGraph(waits))
        if len(circle) > 1
        for name in circle
    }
