"""The patches that replace the product's time, threads, queues, randomness, files and sockets by simulated ones."""

from __future__ import annotations

import gc
import logging
import random
import sys
import zlib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from types import FunctionType, ModuleType
from typing import Any
from unittest import mock

import apsw
import pysyncobj.syncobj as library

from django_raftsqlite.backend.gateway import batches
from django_raftsqlite.core.common import disks, files, interruptions, priority
from django_raftsqlite.core.driver import activity
from django_raftsqlite.core.driver.connection import Connection
from django_raftsqlite.core.node import calls, host, process
from django_raftsqlite.core.node.attach import lease_page
from django_raftsqlite.core.node.integrity import note, suspect, verification
from django_raftsqlite.core.node.log import archive, snapshot_source, snapshot_target
from django_raftsqlite.core.node.start import clock_file
from django_raftsqlite.core.raft import driver
from django_raftsqlite.core.raft.engine import holders, pinned
from django_raftsqlite.core.raft.member import leases
from django_raftsqlite.core.raft.storage import flatfile
from django_raftsqlite.core.raft.storage import log as raft_log
from django_raftsqlite.core.sqlite import free_space
from django_raftsqlite.core.sqlite.determinism import clock, connections
from django_raftsqlite.core.sqlite.determinism import vfs as replay_vfs
from django_raftsqlite.core.sqlite.file import copying, wal

from . import disk
from .clients import leave_to_the_dead
from .exclusion import MutualExclusion
from .loop import LoopThread
from .network import Network, Transport
from .primitives import Threads
from .world import World

_OUTSIDE = (
    "core.raft.thread",
    "core.raft.net.transport",
    "core.raft.net.session",
    "core.raft.net.handshake",
    "core.sqlite.forking",
    "core.node.start.facts",
)
"""The modules that are not patched, because each is replaced entirely, is unused, or serves the real process."""

assert process, "the modules of the node are loaded"


class Substitute:
    """A proxy for a module that overrides some of the module's names."""

    def __init__(self, module: object, **names: Any) -> None:
        self._module = module
        self.__dict__.update(names)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._module, name)


class Log(raft_log.RaftLog):
    """The real Raft log, extended with slow syncs and an independent record of which entries are durable.

    ``terms`` maps each index to the entry's term. Entries up to ``proven_index`` survive any power failure.
    """

    simulation: Any

    def __init__(self, path: Any, **arguments: Any) -> None:
        machine = self.simulation.machine_of(path)
        self._machine = machine
        self.proven_index = 0
        self.terms: dict[int, int] = {}
        super().__init__(path, **{**arguments, "tail_entries": self.simulation.scenario.tail_entries})
        rows: Any = self._execute("SELECT idx, term FROM entry")
        self.terms = dict(rows)
        # Unsynced writes of a killed process are readable, but are not durable yet.
        self.proven_index = 0 if machine.disk.unsynced(f"{self.path}-wal") else self.last_index
        machine.opened(self)

    def add(self, command: bytes, idx: int, term: int) -> None:
        super().add(command, idx, term)
        if self.last_index == idx:
            self.terms[idx] = term
            for gone in [index for index in self.terms if index > idx] if len(self.terms) > idx else ():
                del self.terms[gone]
            self.proven_index = min(self.proven_index, idx - 1)

    def _truncate(self, index: int) -> None:
        self.simulation.checks.dropped(self._machine, self.terms, index)
        super()._truncate(index)

    def restart(self, index: int, term: int, members: Any) -> None:
        self.simulation.checks.dropped(self._machine, self.terms, index + 1)
        super().restart(index, term, members)
        self.terms = {index: term}
        self.proven_index = index - 1

    def sync(self) -> None:
        machine = self._machine
        seconds = machine.sync_seconds()
        first = seconds * machine.world.random.random()
        if seconds:
            machine.world.sleep(first)
        super().sync()
        # Uncommitted pages that SQLite spilled into the WAL do not affect the durability of a record in the flat
        # file.
        holder = "flat" if self._flat is not None and self._flat._end else "wal"
        if not self.dirty and not machine.disk.unsynced(f"{self.path}-{holder}"):
            self.proven_index = self.last_index
        if seconds:
            machine.world.sleep(seconds - first)


def _modules() -> list[ModuleType]:
    package = "django_raftsqlite."
    outside = tuple(package + name for name in _OUTSIDE)
    inside = ("dbapi", "core.driver", "core.node", "core.raft", "core.sqlite", "keys", "backend.gateway.batches")
    layers = tuple(package + name for name in (*inside, "core.common.waiting"))
    return [module for name, module in sorted(sys.modules.items()) if name.startswith(layers) and name not in outside]


def _files_on(system: disk.Calls) -> Substitute:
    """Return a proxy for the module ``files`` whose create and sync functions work on the simulated disks."""
    scope = {**vars(files), "os": system, "_FULL_SYNC": None}
    names = ("create", "sync", "sync_descriptor")
    for name in names:
        scope[name] = FunctionType(getattr(files, name).__code__, scope, name)
        scope[name].__kwdefaults__ = getattr(files, name).__kwdefaults__
    return Substitute(files, **{name: scope[name] for name in names})


@contextmanager
def installed(world: World, network: Network, simulation: Any) -> Iterator[disk.DiskVFS]:
    """Patch the product to run inside the simulated world in this thread until the block ends. Yield the VFS."""
    threads = Threads(world)
    vfs = disk.DiskVFS(world, clock.now_ms)
    chance = random.Random(f"product {world.seed}")
    opened: list[apsw.Connection] = []

    def tracked(kind: Any, *arguments: Any, **keywords: Any) -> Any:
        connection = kind(*arguments, **keywords)
        opened.append(connection)
        owner = world.process
        if owner is not None:
            owner.connections.append(connection)
        return connection

    connected: list[Connection] = []

    def connect(*arguments: Any, **keywords: Any) -> Connection:
        connected.append(Connection(*arguments, **keywords))
        return connected[-1]

    class BoundLog(Log):
        pass

    BoundLog.simulation = simulation
    with ExitStack() as stack:

        def put(owner: Any, name: str, value: Any) -> None:
            stack.enter_context(mock.patch.object(owner, name, value))

        for module in _modules():
            for name in ("time", "threading", "queue", "secrets"):
                if getattr(module, name, None) is sys.modules[name]:
                    put(module, name, getattr(threads, name))
            for name in ("Condition", "Event"):
                if getattr(module, name, None) is getattr(interruptions, name):
                    put(module, name, getattr(threads.threading, name))
            for name in vars(module).keys() & {"monotonic", "boottime"}:
                put(module, name, threads.time.monotonic)
        put(interruptions, "_interruption_in", lambda *_: None)  # a killed process unwinds, but must not clean up
        simulation.exclusion = MutualExclusion(world)
        for patch in simulation.exclusion.patches():
            put(*patch)
        for each in (holders, leases, lease_page, calls, process):
            put(each, "boottime", lambda: world.now if world.process is None else world.process.boottime())
        for each in (host, calls, activity):
            put(each, "os", Substitute(each.os, getpid=lambda: world.process.pid, urandom=chance.randbytes))
        put(archive, "os", Substitute(archive.os, urandom=chance.randbytes))
        put(process, "os", Substitute(process.os, urandom=simulation.restores.urandom))
        # The verifying thread is a greenlet here, so it would lower the priority of the tests' whole process.
        put(verification, "os", Substitute(verification.os, setpriority=lambda *_: None))
        put(note, "boot", lambda: str(simulation.machine_of_process(world.process).power_failures))
        put(clock_file, "boot", str)  # Simulated processes share no monotonic clock.
        system = disk.Calls(world, vfs.disks)
        for each in (snapshot_source, snapshot_target, copying, wal, raft_log, flatfile):
            put(each, "os", system)
        simulated = _files_on(system)
        for each in (clock_file, snapshot_target, copying, wal, note, suspect, raft_log, flatfile):
            put(each, "files", simulated)
        for each in (disks, free_space):
            put(each, "shutil", Substitute(each.shutil, disk_usage=vfs.usage))
        put(library, "monotonicTime", threads.time.monotonic)
        put(library, "random", chance)
        # Sets of members are iterated in hash order, so the hashes must not depend on memory addresses.
        put(pinned.MemberNode, "__hash__", lambda member: zlib.crc32(member.id.encode()))
        put(driver, "LoopThread", partial(LoopThread, world))
        put(driver, "Transport", partial(Transport, network))
        put(driver, "RaftLog", BoundLog)
        put(driver, "lower_switch_interval", lambda: None)
        put(priority.Priority, "begin_work", lambda _: None)  # Greenlets do not compete for the interpreter lock.
        put(priority.Priority, "expect_writes", lambda _: None)
        put(replay_vfs, "NAME", disk.VFS_NAME)
        put(clock, "_system_random", chance)
        put(raft_log, "UnhookedConnection", partial(tracked, raft_log.UnhookedConnection, vfs=disk.VFS_NAME))
        put(raft_log, "keep_exclusive_lock", partial(tracked, raft_log.keep_exclusive_lock))  # ends with its process
        put(connections, "SQLiteConnection", partial(tracked, connections.SQLiteConnection))
        put(batches, "Connection", connect)
        put(batches, "Finalize", lambda *_, **__: None)
        put(batches, "open_node", lambda _config: simulation.share_of(world.process))
        logger = logging.getLogger("django_raftsqlite")
        put(logger, "disabled", True)
        for child in ("raft", "node", "dbapi", "sqlite", "statements"):
            put(logging.getLogger(f"django_raftsqlite.{child}"), "disabled", True)
        collecting = gc.isenabled()
        gc.disable()
        try:
            yield vfs
        finally:
            for each in connected:
                leave_to_the_dead(each)
            for connection in opened:
                with suppress(apsw.Error):
                    connection.close(True)
            if collecting:
                gc.enable()
            gc.collect()
            vfs.unregister()
