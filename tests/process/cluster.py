"""Real node processes of the test project on loopback ports, which tests can stop, kill and restart."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shlex
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.registry import attach_node
from tests.support.deadlines import scaled
from tests.support.ports import free_ports
from tests.support.sites import ROOT, Output, Site

T = TypeVar("T")

TESTPROJECT = ROOT / "testproject"
SECRET = "a secret for the tests, long enough"
WORKER = "tests.process.worker"
START_TIMEOUT = 30.0
LOG_TAIL = 60
FOLLOWERS = {"cache": 100, "files": 200}
"""The databases that :mod:`.stores_settings` adds, with the offsets of their ports."""


class ProcessEnded(Exception):
    """The error raised when a worker process ends before replying."""


class RemoteError(Exception):
    """An exception that a verb raised in a worker process.

    ``kind`` is the exception's class name, and ``reason`` is the reason of an Unavailable.
    """

    def __init__(self, kind: str, text: str, reason: str | None) -> None:
        super().__init__(f"{kind}: {text}")
        self.kind = kind
        self.text = text
        self.reason = reason


def wait_until(
    what: str | Callable[[], str], probe: Callable[[], T | None], timeout: float = 30.0, *, every: float = 0.02
) -> T:
    """Call ``probe`` every ``every`` seconds, and return the first truthy value.

    Raise AssertionError, with ``what`` and the last value, when the timeout expires.
    """
    timeout = scaled(timeout)
    deadline = time.monotonic() + timeout
    while True:
        value = probe()
        if value:
            return value
        if time.monotonic() >= deadline:
            what = what() if callable(what) else what
            raise AssertionError(f"not within {timeout:g} s: {what}; the last look gave {value!r}")
        time.sleep(every)


def until_accepted(what: str, attempt: Callable[[], T], *refusals: str, timeout: float = 30.0) -> T:
    """Return the value of ``attempt()``, retrying while the call raises a RemoteError of a kind in ``refusals``."""

    def accepted() -> list[T] | None:
        try:
            return [attempt()]
        except RemoteError as error:
            assert error.kind in refusals, error
            return None

    return wait_until(what, accepted, timeout)[0]


def pause(pid: int) -> None:
    """Send SIGSTOP to a child process, and wait until all its threads have stopped.

    The signal takes effect only when one of the threads is scheduled to handle it. The others run until then.
    """
    os.kill(pid, signal.SIGSTOP)
    changed = os.WSTOPPED | os.WEXITED | os.WNOHANG | os.WNOWAIT
    wait_until(f"process {pid} stands still", lambda: os.waitid(os.P_PID, pid, changed))


class Worker:
    """A handle on one process that runs ``tests.process.worker`` or a similar ``module``. A handle is never reused.

    ``TEST_LAUNCHER`` in ``environment`` is an optional command that must exec the worker, and ``TEST_PYTHON``
    another interpreter. A thread in the test process reads the replies. Any thread may call the methods.
    """

    def __init__(
        self, settings: Mapping[str, Any], log: Path, environment: Mapping[str, str], module: str = WORKER
    ) -> None:
        launcher = shlex.split(environment.get("TEST_LAUNCHER", ""))
        with log.open("ab") as output:
            self._process = subprocess.Popen(
                [*launcher, environment.get("TEST_PYTHON", sys.executable), "-X", "faulthandler", "-m", module],
                cwd=ROOT,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=output,
                env=node_environment(settings, environment),
                start_new_session=True,
            )
        self._mutex = threading.Lock()
        self._number = 0
        self._open: dict[int, Future[Any]] = {0: Future()}
        self._ended = False
        self._greeting = self._open[0]
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    @property
    def pid(self) -> int:
        """The process id."""
        return self._process.pid

    @property
    def alive(self) -> bool:
        """Whether the process is running."""
        return self._process.poll() is None

    def wait_ready(self) -> None:
        """Wait until the process accepts commands."""
        self._greeting.result(scaled(START_TIMEOUT))

    def send(self, verb: str, session: str = "main", **args: Any) -> Future[Any]:
        """Submit a verb to a session, and return a future, which may raise RemoteError or ProcessEnded."""
        future: Future[Any] = Future()
        with self._mutex:
            if self._ended:
                future.set_exception(ProcessEnded(f"process {self.pid} has ended"))
                return future
            self._number += 1
            self._open[self._number] = future
            line = json.dumps({"id": self._number, "session": session, "verb": verb, "args": args}) + "\n"
            assert self._process.stdin is not None
            with contextlib.suppress(BrokenPipeError):
                self._process.stdin.write(line.encode())
                self._process.stdin.flush()
        return future

    def call(self, verb: str, session: str = "main", wait: float = 30.0, **args: Any) -> Any:
        """Run a verb and return the result. Raise RemoteError, ProcessEnded or TimeoutError on failure."""
        return self.send(verb, session, **args).result(scaled(wait))

    def signal(self, number: int) -> None:
        """Send a signal, if the process still runs."""
        with contextlib.suppress(ProcessLookupError):
            self._process.send_signal(number)

    def pause(self) -> None:
        """Stop the process until SIGCONT."""
        pause(self.pid)

    def kill(self) -> None:
        """Kill the process with SIGKILL, and wait for the exit."""
        self.signal(signal.SIGCONT)
        self.signal(signal.SIGKILL)
        self._finish(10.0)

    def stop(self, timeout: float = 30.0) -> int:
        """Shut the process down cleanly, and return the exit status."""
        assert self._process.stdin is not None
        with self._mutex, contextlib.suppress(OSError):
            self._process.stdin.close()
        try:
            return self._finish(timeout)
        except subprocess.TimeoutExpired:
            self.signal(signal.SIGUSR1)  # makes the worker write the stacks of all threads to the log
            time.sleep(0.5)
            self.kill()
            raise AssertionError(
                f"process {self.pid} did not stop within {scaled(timeout):g} s; its log has the stacks"
            ) from None

    def _finish(self, timeout: float) -> int:
        status = self._process.wait(scaled(timeout))
        self._reader.join()
        for pipe in (self._process.stdin, self._process.stdout):
            assert pipe is not None
            with contextlib.suppress(OSError):
                pipe.close()
        return status

    def _read(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            try:
                message = json.loads(line)
            except ValueError:  # the process was killed in the middle of a line
                continue
            with self._mutex:
                future = self._open.pop(message["id"])
            if "ok" in message:
                future.set_result(message["ok"])
            else:
                future.set_exception(RemoteError(*message["error"]))
        with self._mutex:
            self._ended = True
            left, self._open = self._open, {}
        for future in left.values():
            future.set_exception(ProcessEnded(f"process {self.pid} ended before it answered"))


def node_environment(settings: Mapping[str, Any], extra: Mapping[str, str] | None = None) -> dict[str, str]:
    """Return the environment for a process of the test project that runs as the node with ``settings``."""
    return {
        **os.environ,
        "PYTHONPATH": f"{ROOT}:{TESTPROJECT}",
        "DJANGO_SETTINGS_MODULE": "project.settings",
        "TESTPROJECT_DEBUG": "0",
        "TESTPROJECT_DATA": str(Path(settings["NAME"]).parent),
        "RAFTSQLITE_DEFAULT": json.dumps(settings),
        "PYTHONUNBUFFERED": "1",
        **(extra or {}),
    }


def node_site(
    database: Mapping[str, Any], settings: str = "project.settings", folder: Path = TESTPROJECT, **options: Any
) -> Site:
    """Return the test project, or another one, with the settings ``database`` for its default database."""
    return Site(folder, settings, environment=node_environment(database), **{"path": [ROOT, TESTPROJECT], **options})


class ClusterNode:
    """A cluster member, whose files persist across restarts.

    ``worker`` is the latest main process, or None. ``environment`` is added to the variables of its workers.
    """

    def __init__(
        self,
        index: int,
        folder: Path,
        address: str,
        peers: Sequence[str],
        options: Mapping[str, Any],
        *,
        module: str = WORKER,
    ) -> None:
        self.module = module
        self.index = index
        self.folder = folder
        self.address = address
        self.name = folder / "db.sqlite3"
        self.log = folder / "node.log"
        self.settings: dict[str, Any] = {
            "NAME": str(self.name),
            "OPTIONS": {"node": address, "peers": list(peers), "secret": SECRET, **options},
        }
        self.environment: dict[str, str] = {}
        self.worker: Worker | None = None
        self._extra: list[Worker] = []
        self._sites: list[Site] = []
        self.config = NodeConfig(self.name, address, tuple(peers), timeout=2.0)
        folder.mkdir()

    def __repr__(self) -> str:
        return f"<node {self.index} {self.address}>"

    def keep_in(self, folder: Path) -> None:
        """Place the node's database in another folder. Call this method before the first start."""
        self.name = folder / "db.sqlite3"
        self.settings["NAME"] = str(self.name)
        self.config = replace(self.config, name=self.name)

    @property
    def running(self) -> bool:
        """Whether the node's main process is running."""
        return self.worker is not None and self.worker.alive

    def start(self, *, wait: bool = True) -> Worker:
        """Start the node's main process, which immediately opens, and therefore hosts, the node."""
        assert not self.running
        self.worker = Worker(self.settings, self.log, self.environment, self.module)
        self.worker.send("open")
        if wait:
            self.wait_open()
        return self.worker

    def wait_open(self) -> None:
        """Wait until the main process has opened the node."""
        assert self.worker is not None
        self.worker.wait_ready()
        self.worker.call("open", wait=START_TIMEOUT)

    def attach(self, **options: Any) -> Worker:
        """Start an additional process on the same database file. ``options`` override the node's OPTIONS."""
        log = self.folder / f"attached{len(self._extra)}.log"
        worker = Worker(self._settings_with(options), log, self.environment, self.module)
        self._extra.append(worker)
        worker.wait_ready()
        return worker

    def call(self, verb: str, session: str = "main", wait: float = 30.0, **args: Any) -> Any:
        """Run a verb in the main process."""
        assert self.worker is not None
        return self.worker.call(verb, session, wait, **args)

    def site(self, *words: Any, options: Mapping[str, Any] | None = None, **others: Any) -> Site:
        """Return a project for commands and servers on this node's machine, which :meth:`destroy` ends.

        ``options`` override the node's OPTIONS. The other arguments are those of :func:`node_site`.
        """
        self._sites.append(node_site(self._settings_with(options or {}), *words, **others))
        return self._sites[-1]

    def manage(self, *words: str, **options: Any) -> Output:
        """Run a management command of the test project on this node's machine, as :meth:`Site.manage` does."""
        return node_site(self.settings).manage(*words, **options)

    def _settings_with(self, options: Mapping[str, Any]) -> dict[str, Any]:
        return {**self.settings, "OPTIONS": {**self.settings["OPTIONS"], **options}}

    def kill(self) -> None:
        """Kill the main process with SIGKILL."""
        if self.worker is not None:
            self.worker.kill()

    def stop(self) -> int:
        """Shut the main process down cleanly, and return the exit status."""
        assert self.worker is not None
        return self.worker.stop()

    def destroy(self) -> None:
        """Kill all processes of the node, in any state."""
        for worker in [*self._extra, *([self.worker] if self.worker is not None else [])]:
            worker.kill()
        for site in self._sites:
            site.close()

    def file_of(self, alias: str) -> Path:
        """Return the file of the default database, or of one that follows it."""
        return self.name if alias == "default" else self.name.with_stem(f"{self.name.stem}-{alias}")

    def status(self, alias: str = "default") -> dict[str, Any] | None:
        """Return the node's status, or None if no process hosts the node or the request fails."""
        node = attach_node(self.config if alias == "default" else replace(self.config, name=self.file_of(alias)))
        if node is None:
            return None
        try:
            return node.status()
        except Exception:  # the host is being killed
            return None
        finally:
            node.close()

    def dump(self) -> str:
        """Return the database's ``.dump``, made in a subprocess because the test must not open a live node's file."""
        return inspect_file(self.name)[0]

    def tail(self) -> str:
        """Return the last lines of the node's log files, for the report of a failed test."""
        parts = []
        for path in [self.log, *sorted(self.folder.glob("attached*.log"))]:
            if path.exists():
                lines = path.read_text(errors="replace").splitlines()
                parts.append("\n".join([f"--- {self.address} {path} ({len(lines)} lines)", *lines[-LOG_TAIL:]]))
        return "\n".join(parts + [site.tail() for site in self._sites if site.started])


class Cluster:
    """The members of one cluster, with files under ``folder``. The creator must always call :meth:`destroy`.

    ``hosts`` are the addresses on which the members listen, by default 127.0.0.1. The processes run ``module``.
    With ``stores``, they also have a cache and uploads, whose databases follow the default one.
    """

    def __init__(
        self,
        folder: Path,
        size: int = 3,
        *,
        hosts: Sequence[str] | None = None,
        module: str = WORKER,
        stores: bool = False,
        **options: Any,
    ) -> None:
        self.folder = folder
        where = hosts or ["127.0.0.1"] * size
        ports = free_ports(size, list(FOLLOWERS.values()) if stores else [])
        self.peers = [f"{host}:{port}" for host, port in zip(where, ports, strict=True)]
        folder.mkdir(parents=True, exist_ok=True)
        self.nodes = [
            ClusterNode(index, folder / f"node{index}", address, self.peers, options, module=module)
            for index, address in enumerate(self.peers)
        ]
        if stores:
            for node in self.nodes:
                node.environment["DJANGO_SETTINGS_MODULE"] = "tests.process.stores_settings"

    def destroy(self) -> None:
        """Kill all processes of all members."""
        for node in self.nodes:
            node.destroy()

    def __getitem__(self, index: int) -> ClusterNode:
        return self.nodes[index]

    def __iter__(self) -> Iterator[ClusterNode]:
        return iter(self.nodes)

    def start(self, *, migrate: bool = True) -> None:
        """Start all members. With ``migrate``, create the workloads' tables and wait for all members to catch up."""
        for node in self.nodes:
            node.start(wait=False)
        for node in self.nodes:
            node.wait_open()
        self.wait_leader()
        if migrate:
            self[0].call("migrate", wait=60)
            self.converge()

    def add(self, **options: Any) -> ClusterNode:
        """Return one more node, not yet started, which asks the first member to be admitted."""
        index, address = len(self.nodes), f"127.0.0.1:{free_ports(1)[0]}"
        options = {"join": [self[0].address], **options}
        node = ClusterNode(index, self.folder / f"node{index}", address, [], options, module=self[0].module)
        del node.settings["OPTIONS"]["peers"]
        self.nodes.append(node)
        return node

    def by_address(self, address: str) -> ClusterNode:
        """Return the member with the given address."""
        return next(node for node in self.nodes if node.address == address)

    def leader(self) -> ClusterNode | None:
        """Return the member that claims leadership in the highest term, or None if no member claims leadership."""
        leading = [
            (status["term"], node) for node in self.nodes if (status := node.status()) and status["role"] == "leader"
        ]
        return max(leading, key=lambda pair: pair[0])[1] if leading else None

    def wait_leader(self, timeout: float = 20.0) -> ClusterNode:
        """Wait until a majority of the members agrees on a running leader, and return that leader."""

        def agreed() -> ClusterNode | None:
            said = [status["leader"] for node in self.nodes if (status := node.status())]
            for address in set(said) - {None}:
                node = self.by_address(address)
                if said.count(address) > len(self.nodes) // 2 and node.running:
                    return node
            return None

        return wait_until("a leader that a majority knows", agreed, timeout)

    def agreed_leader(self) -> ClusterNode | None:
        """Return the leader on which all responding members agree, or None if there is no such leader."""
        said = {status["leader"] for node in self.nodes if (status := node.status())}
        address = said.pop() if len(said) == 1 else None
        return None if address is None else self.by_address(address)

    def another_leads(self, former: ClusterNode) -> bool:
        """Return whether all responding members agree on a leader other than ``former``."""
        return self.agreed_leader() not in (None, former)

    def make_leader(self, chosen: ClusterNode) -> None:
        """Transfer the leadership to a member."""

        def leads() -> bool:
            if self.agreed_leader() is not chosen:
                print(chosen.manage("raft", "transfer", chosen.address, status=None).with_stderr)
            return self.agreed_leader() is chosen

        wait_until(f"{chosen} leads", leads, 90)
        self.converge()

    def followers(self) -> list[ClusterNode]:
        """Wait for a leader, and return the other members."""
        leader = self.wait_leader()
        return [node for node in self.nodes if node is not leader]

    def converge(self, timeout: float = 30.0) -> dict[str, Any]:
        """Wait until all members have the same indexes, version, digest and lineage, and return that state."""
        return converge(self.nodes, timeout)

    def tails(self) -> str:
        """Return the last lines of all members' logs."""
        return "\n".join(node.tail() for node in self.nodes)


def converge(nodes: Sequence[ClusterNode], timeout: float = 30.0) -> dict[str, Any]:
    """Wait until ``nodes`` have applied all committed entries and have the same state, and return that state."""
    seen: list[Any] = []

    def equal() -> dict[str, Any] | None:
        seen[:] = []
        for node in nodes:
            status = node.status()
            seen.append(
                status
                and {key: status[key] for key in ("commit_index", "applied_index", "version", "digest", "lineage")}
            )
        first = seen[0]
        if first is None or first["commit_index"] != first["applied_index"]:
            return None
        return first if all(other == first for other in seen) else None

    try:
        found = wait_until("all members have the same state", equal, timeout)
    except AssertionError as error:
        statuses = "\n".join(f"{node}: {status}" for node, status in zip(nodes, seen, strict=True))
        raise AssertionError(f"{error}\n{statuses}") from None
    assert found is not None
    return found


_INSPECT = """
import io, sys, apsw, apsw.shell
from django_raftsqlite.backend.functions import collation
connection = apsw.Connection(sys.argv[1], flags=apsw.SQLITE_OPEN_READONLY)
connection.create_scalar_function(collation.EN_US, collation.en_us, 1, deterministic=True)
out = io.StringIO()
print(connection.execute("pragma integrity_check").get, file=sys.stderr)
apsw.shell.Shell(db=connection, stdout=out).process_command(".dump")
sys.stdout.write("\\n".join(l for l in out.getvalue().splitlines() if not l.startswith("--")))
"""


def inspect_file(path: Path) -> tuple[str, str]:
    """Return the ``.dump`` and the ``integrity_check`` result of a database file.

    The dump omits comments, which contain the path and the time. A subprocess reads the file, in read-only mode,
    because closing any descriptor of the file in this process would drop SQLite's locks.
    """
    done = subprocess.run(
        [sys.executable, "-c", _INSPECT, str(path)], capture_output=True, text=True, check=False, timeout=scaled(120)
    )
    assert done.returncode == 0, done.stderr
    return done.stdout, done.stderr.strip()


def check_files(nodes: Sequence[ClusterNode]) -> None:
    """Assert that the members' database files pass the integrity check and have identical dumps."""
    for _ in range(5):  # An idle cluster still gets an entry when a killed transaction's row locks expire.
        pictures = {node.address: inspect_file(node.name) for node in nodes}
        states = (re.findall(r"_raftsqlite_state VALUES\(1,(\d+)", dump) for dump, _ in pictures.values())
        if len({applied for state in states for applied in state}) <= 1:
            break
    for address, (_, sound) in pictures.items():
        assert sound == "ok", f"{address}: {sound}"
    (first, (reference, _)), *others = pictures.items()
    for address, (dump, _) in others:
        if dump != reference:
            mine, theirs = set(reference.splitlines()), set(dump.splitlines())
            differences = [f"  only {first}: {line[:300]}" for line in sorted(mine - theirs)[:10]]
            differences += [f"  only {address}: {line[:300]}" for line in sorted(theirs - mine)[:10]]
            raise AssertionError("\n".join([f"the files of {first} and {address} differ:", *differences]))


def write_until_accepted(node: ClusterNode, text: str) -> float:
    """Seconds until the node acknowledged a write."""
    began = time.monotonic()
    refusals = "Unavailable", "CommitOutcomeUnknown", "TransactionConflict", "LeaseTimeout"
    write = partial(node.call, "create", text=text)
    until_accepted(f"{node} accepts a write", write, *refusals)
    return time.monotonic() - began


def roles(cluster: Cluster) -> tuple[ClusterNode, ClusterNode, ClusterNode]:
    """The leader and the two followers."""
    leader = cluster.wait_leader()
    one, other = cluster.followers()
    return leader, one, other
