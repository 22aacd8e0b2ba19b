"""A job in phases, the visitors beside it, and what must be true after it was interrupted."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import replace
from unittest import mock

import apsw
from django.db import IntegrityError, connections, transaction
from django.db.models import F
from django.db.models.functions import Now

from django_raftsqlite import dbapi
from django_raftsqlite.backend.configuration import configure
from django_raftsqlite.core.driver.locking.pace import JobPace
from django_raftsqlite.core.node.api import Urgency
from django_raftsqlite.core.node.process import ProcessNode
from django_raftsqlite.core.node.registry import open_node
from tests.support.deadlines import scaled

from .models import Item
from .points import Points

PHASES = ("begin", "read", "write", "wait", "pause", "return", "commit", "rollback", "autocommit")
ROWS = 1200
HELD = 9  # the row for which the job waits
HOST = """
import json, sys, django.conf, django.db
django.conf.settings.configure(DATABASES={"default": json.loads(sys.argv[1])})
django.db.connection.ensure_connection()
print(flush=True)
sys.stdin.read()
"""


def until(what: str, probe: Callable[[], object]) -> None:
    deadline = time.monotonic() + scaled(3)
    while not probe():
        assert time.monotonic() < deadline, f"not in time: {what}"
        time.sleep(0.002)


class InterruptedDatabase:
    """One database. The job runs on the main thread, and the visitors in the host unless gevent runs."""

    def __init__(self, alias: str, stack: ExitStack) -> None:
        self.alias, self.connection, self.items = alias, connections[alias], Item.objects.using(alias)
        config = configure(alias, self.connection.settings_dict).node
        if "gevent" in sys.modules:  # which cannot host
            database = self.connection.settings_dict
            command = [
                sys.executable,
                "-c",
                HOST,
                json.dumps(database | {"OPTIONS": database["OPTIONS"] | {"host": True}}),
            ]
            stack.enter_context(
                subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            ).stdout.readline()
        self.host = open_node(config) if config.host else ProcessNode(replace(config, host=True))
        stack.callback(self.host.close)
        self.visitor, self.holder = (dbapi.Connection(self.host, timeout=scaled(3)) for _ in range(2))
        self.visitor.read_committed = self.holder.read_committed = True
        with self.connection.schema_editor() as editor:
            editor.create_model(Item)  # the first table gives the database its setup
        self.visitor.execute("CREATE TABLE visit (id INTEGER PRIMARY KEY AUTOINCREMENT, n)")
        self.items.bulk_create(Item(name=str(n), open=n % 2) for n in range(ROWS))
        self.visitor.execute("ANALYZE")
        self.node = self.connection.connection.node
        stack.callback(self.node.close)
        self._pool = stack.enter_context(ThreadPoolExecutor(2))
        self._beside: list[Future[None]] = []
        self._is_over = False

    def run(self, phase: str, points: Points, *, visited: bool) -> BaseException | None:
        """Run the job with ``points`` in one phase, and return its exception."""
        self._is_over = False

        def watched(work: Callable[[], object]) -> None:
            if visited:
                self._beside.append(self._pool.submit(self._visit))
            points.run(work)

        try:
            self._job(phase, watched)
        except BaseException as error:
            return error
        finally:
            self._is_over = True
        return None

    def _job(self, phase: str, watched: Callable[[Callable[[], object]], None]) -> None:
        def step(name: str, work: Callable[[], object]) -> object:
            return watched(work) if name == phase else work()

        if phase == "autocommit":
            watched(lambda: (self._read(), self._add(1, 2, 3), self.items.filter(name__regex="x+").update(count=9)))
            return
        with ExitStack() as block:
            step("begin", lambda: block.enter_context(transaction.atomic(self.alias)))
            if phase == "read":
                watched(self._read)
            if phase == "wait":
                self.holder.executescript(f"BEGIN; UPDATE item SET open = open WHERE id = {HELD}")
                self.holder.transaction.yield_lock(Urgency.NOW)
                self._beside.append(self._pool.submit(self._release_row))
            if phase in {"pause", "return"}:
                self.connection.connection.transaction._has_no_view = True  # so it runs as a long job does
            step("write", self._write)
            if phase == "wait":
                watched(lambda: self.items.filter(pk=HELD).update(count=0))
            if phase == "pause":
                with mock.patch.object(JobPace, "is_due", True):
                    watched(lambda: self._add(0))
            self.connection.connection.transaction.yield_lock(Urgency.NOW)
            step("return", lambda: self._add(2))
            if phase == "rollback":
                transaction.set_rollback(True, self.alias)
                watched(block.close)
            else:
                self._add(3)
                step("commit", block.close)

    def _read(self) -> None:
        assert self.items.filter(open=True, count__lt=5).count() == ROWS // 2
        assert all(now for (now,) in self.items.values_list(Now())[:260])

    def _write(self) -> None:
        list(self.items.filter(pk__lt=5).select_for_update())
        self._add(1)
        self.items.create(name="new")
        with suppress(IntegrityError), transaction.atomic(self.alias):
            self.items.create(name="1")

    def _add(self, *keys: int) -> None:
        self.items.filter(pk__in=keys).update(count=F("count") + 1)

    def _visit(self) -> None:
        for _ in range(3):
            self.visitor.executescript("BEGIN; INSERT INTO visit (n) VALUES (1) RETURNING id; COMMIT")

    def _release_row(self) -> None:
        until("the job waits", lambda: self._is_over or self.host.status()["row_waits"])
        self.holder.commit()

    def check(self, phase: str, *, failed: bool) -> None:
        """Assert that nobody was harmed, that nothing is held, and that the job is whole or absent. Then undo it."""
        while self._beside:
            self._beside.pop().result(scaled(10))
        assert not self.connection.connection.in_transaction, "the transaction is still open"
        assert self.connection.get_autocommit(), "autocommit is off"
        backend = self.host.backend()
        if self.host.hosting:
            until(
                "no turn is left",
                lambda: not (backend._transactions.open_write_locks() or backend._lease_queue.holder),
            )
            until("no attempt is left", lambda: not len(backend._requests))
        else:
            until("no turn is left", lambda: not self.host.status()["transactions"])
        until("no row lock is left", lambda: not self.host.status()["transactions"])
        until("no request is left", lambda: not self.node.origin._open)
        self.visitor.execute("DELETE FROM visit")
        self._pool.submit(self._visit).result(scaled(10))
        until("no cursor is left", lambda: not any(map(_reads, list(self.node.readers._opened))))
        with transaction.atomic(self.alias):
            changed = self.items.exclude(count=0)
            found = list(changed.select_for_update().values_list("count", flat=True)), self.items.count() - ROWS
            changed.update(count=0)
            self.items.filter(name="new").delete()
        whole, absent = ([1, 1, 1], phase != "autocommit"), ([], 0)
        if phase in {"commit", "autocommit"} and failed:
            assert found in (whole, absent), f"the job has left {found}"
        else:
            assert found == (absent if failed or phase == "rollback" else whole), f"the job has left {found}"


def _reads(reader: apsw.Connection) -> bool:
    try:
        return reader.txn_state() != apsw.SQLITE_TXN_NONE
    except apsw.ConnectionClosedError:
        return False
    except apsw.ThreadingViolationError:
        return True
