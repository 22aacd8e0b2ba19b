"""A web server for the test project, and clients that keep the server busy and record the responses."""

from __future__ import annotations

import contextlib
import http.client
import json
import math
import os
import signal
import subprocess
import threading
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from tests.support.ports import free_ports
from tests.support.processes import alive

from .cluster import ClusterNode, Worker, wait_until

TIMEOUT = 15.0
"""The seconds that a request may wait for the cluster (OPTIONS["timeout"]); less than REQUEST_TIMEOUT."""

REQUEST_TIMEOUT = 20.0
"""The seconds that a client waits for the web server's response."""

CLOSING = 0.5
"""The seconds that the kernel may take to close the connections of a process that has exited."""

OPENING = 1_000_000
"""The opening balance of the source account in each pair of accounts."""


class Kill(NamedTuple):
    """The monotonic times, in seconds, just before a process was killed and just after the process was dead."""

    before: float
    dead: float

    def explains(self, began: float, ended: float) -> bool:
        """Return whether this kill can explain an unanswered request that ran from ``began`` to ``ended``."""
        return began <= self.dead + CLOSING and self.before <= ended


def kill(pid: int) -> Kill:
    """Send SIGKILL to a process, wait until the process is dead, and return both times."""
    before = time.monotonic()
    os.kill(pid, signal.SIGKILL)
    wait_until(f"process {pid} is dead", lambda: not alive(pid))
    return Kill(before, time.monotonic())


class Server:
    """A web server process and the workers, which listen on a free port and use the settings of ``node``.

    ``{port}`` in ``command`` is replaced by the port. With ``ask``, the constructor waits until the server answers a
    request; otherwise no request is sent. The creator must call :meth:`destroy`.
    """

    def __init__(
        self,
        node: ClusterNode,
        command: Sequence[str],
        environment: Mapping[str, str] | None = None,
        *,
        ask: bool = True,
    ) -> None:
        (self.port,) = free_ports(1)
        words = "-X", "faulthandler", *(part.format(port=self.port) for part in command)
        site = node.site("tests.process.server_settings", deadline=60)
        self.process = site.start_python(*words, own_session=True, **(environment or {}))
        if not ask:
            return
        try:
            wait_until("the server answers", self._answers)
        except BaseException:
            self.destroy()
            raise

    @property
    def pid(self) -> int:
        """The process id of the server's main process, whose children are the workers."""
        return self.process.pid

    def children(self) -> list[int]:
        """Return the process ids of the workers."""
        return [int(pid) for pid in Path(f"/proc/{self.pid}/task/{self.pid}/children").read_text().split()]

    def request(self, method: str, path: str, value: Any = None) -> tuple[int, Any]:
        """Send a request on a new connection; return the status and value. Raises OSError or HTTPException."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=REQUEST_TIMEOUT)
        try:
            body = None if value is None else json.dumps(value)
            connection.request(method, path, body, {"Content-Type": "application/json", "Connection": "close"})
            response = connection.getresponse()
            text = response.read()
        finally:
            connection.close()
        try:
            return response.status, json.loads(text)
        except ValueError:
            return response.status, text.decode(errors="replace")

    def stop(self) -> int:
        """Send SIGTERM, wait for the server to exit, and return the exit status.

        gunicorn waits half a minute for a worker that started too late to receive the signal.
        """
        try:
            return self.process.end(signal.SIGTERM)
        except subprocess.TimeoutExpired:
            self.show_stacks()
            raise AssertionError("the server did not stop; its log has the stacks") from None

    def show_stacks(self) -> None:
        """Make the server and the workers write the stacks of all threads to the log."""
        for pid in (self.pid, *self.children()):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGRTMIN)
        time.sleep(1.0)

    def destroy(self) -> None:
        """Kill the server and the workers with SIGKILL."""
        self.process.kill_group()

    def _answers(self) -> bool:
        assert self.process.running, f"the server ended:\n{self.process.tail()}"
        try:
            return self.request("GET", "/api/balances/")[0] == 200
        except (OSError, http.client.HTTPException):
            return False


@dataclass
class Answers:
    """The responses that one client received. ``broken`` has the start, end and error of each unanswered request."""

    created: list[str] = field(default_factory=list)
    perhaps_created: list[str] = field(default_factory=list)
    moved: int = 0
    perhaps_moved: int = 0
    reads: int = 0
    broken: list[tuple[float, float, str]] = field(default_factory=list)
    wrong: list[str] = field(default_factory=list)


def prepare(node: ClusterNode, clients: int) -> list[tuple[int, int]]:
    """Create the tables and two accounts per client in the node's process. Return the (source, target) ids."""
    node.call("migrate", wait=60)
    for number in range(clients):
        for name, balance in ((f"from {number}", OPENING), (f"to {number}", 0)):
            query = "insert into ledger_account (name, balance) values (%s, %s)"
            node.call("sql", query=query, parameters=[name, balance])
    rows = dict(node.call("sql", query="select name, id from ledger_account"))
    return [(rows[f"from {number}"], rows[f"to {number}"]) for number in range(clients)]


class Clients:
    """Threads that send requests until stopped.

    Each thread writes distinct events and moves money between a private pair of accounts, so that a duplicated or
    lost transfer shows in a balance.
    """

    def __init__(self, server: Server, pairs: Sequence[tuple[int, int]], *, api: str = "/api/") -> None:
        self._api = api
        self.answers = [Answers() for _ in pairs]
        self.pairs = list(pairs)
        self._server = server
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._run, args=(number,)) for number in range(len(pairs))]
        for thread in self._threads:
            thread.start()

    def done(self) -> int:
        """Return the number of requests that have succeeded so far."""
        return sum(len(a.created) + a.moved + a.reads for a in self.answers)

    def stop(self) -> None:
        """Stop the threads, and wait until all have ended."""
        self._stop.set()
        for thread in self._threads:
            thread.join()

    @property
    def broken(self) -> int:
        """The number of requests that got no response."""
        return sum(len(answers.broken) for answers in self.answers)

    def check(self, worker: Worker, kills: Sequence[Kill] = (), *, stopped: float = math.inf) -> None:
        """Assert that acknowledged writes exist once, other writes at most once, and ``kills`` explain all failures.

        ``worker`` reads the current data. ``stopped`` is the time just before the server was signalled to stop; from
        then on, a request may go unanswered.
        """
        texts = worker.call("texts", wait=60)
        balances = dict(worker.call("sql", query="select id, balance from ledger_account"))
        problems = [text for answers in self.answers for text in answers.wrong]
        found: dict[str, int] = {}
        for text in texts:
            found[text] = found.get(text, 0) + 1
        for answers, (source, target) in zip(self.answers, self.pairs, strict=True):
            problems += [f"{found.get(t, 0)} times: {t}" for t in answers.created if found.get(t, 0) != 1]
            problems += [f"{found[t]} times: {t}" for t in answers.perhaps_created if found.get(t, 0) > 1]
            least, most = answers.moved, answers.moved + answers.perhaps_moved
            if not least <= balances[target] <= most or balances[source] + balances[target] != OPENING:
                problems.append(f"account {target} got {balances[target]}, not {least} to {most}")
            for began, ended, error in answers.broken:
                if ended < stopped and not any(kill.explains(began, ended) for kill in kills):
                    problems.append(f"failed while no worker was killed: {error}")
        assert not problems, "\n".join(problems[:20])

    def _run(self, number: int) -> None:
        answers, (source, target) = self.answers[number], self.pairs[number]
        count = 0
        while not self._stop.is_set():
            count += 1
            text = f"client {number} {count}"
            began = time.monotonic()
            try:
                if count % 4 == 0:
                    status, value = self._server.request("GET", f"{self._api}balances/")
                    answers.reads += self._well(answers, status, 200, value)
                elif count % 2:
                    status, value = self._server.request("POST", f"{self._api}events/", {"text": text})
                    if self._well(answers, status, 201, value):
                        answers.created.append(text)
                else:
                    transfer = {"source": source, "target": target, "amount": 1}
                    status, value = self._server.request("POST", f"{self._api}transfers/", transfer)
                    answers.moved += self._well(answers, status, 200, value)
            except (OSError, http.client.HTTPException) as error:
                if isinstance(error, TimeoutError):
                    answers.wrong.append(f"no answer within {REQUEST_TIMEOUT:g} s; the log has the stacks")
                    self._server.show_stacks()
                answers.broken.append((began, time.monotonic(), f"{text}: {error!r}"))
                if count % 2:
                    answers.perhaps_created.append(text)
                elif count % 4:
                    answers.perhaps_moved += 1

    @staticmethod
    def _well(answers: Answers, status: int, expected: int, value: Any) -> bool:
        if status != expected:
            answers.wrong.append(f"{status}: {value}"[:500])
        return status == expected
