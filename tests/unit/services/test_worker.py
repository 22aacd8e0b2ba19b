"""A worker does not send an aborted write again, and asks nothing of the leader while it is idle."""

from __future__ import annotations

import os
import sys
from contextlib import nullcontext
from dataclasses import dataclass
from functools import wraps
from types import SimpleNamespace
from unittest.mock import MagicMock, patch

import pytest
from django.core.management import CommandError, call_command
from django.db import connection, transaction
from django.db.transaction import TransactionManagementError
from django.test import override_settings
from ledger.models import Event
from shop.models import Product

from django_raftsqlite import reads
from django_raftsqlite.core.node.process import ProcessNode
from django_raftsqlite.errors import TransactionConflict, WriteAborted
from django_raftsqlite.jobs.worker import Worker, _failure, _needs_other_code


def finish(*answers):
    """Finish a successful task whose UPDATEs get these answers, and return what they were to store."""
    worker = object.__new__(Worker)
    worker._tasks, worker._mine, worker._announce = MagicMock(), MagicMock(), MagicMock()
    worker.stopped = lambda _seconds: pytest.fail("it waits in order to try again")
    update = MagicMock(side_effect=answers)
    worker._tasks.filter().filter().update = worker._mine().update = update
    worker._atomic, worker.using = nullcontext, "default"
    worker._finish(MagicMock(), {"status": "SUCCESSFUL", "return_value": "large"}, held=None)
    return [call.kwargs for call in update.call_args_list]


def test_a_task_whose_result_was_aborted_is_stored_as_failed():
    _, failure = finish(WriteAborted("no room"), 1)
    assert (failure["status"], failure["return_value"]) == ("FAILED", None)
    assert failure["exception_class_path"].endswith("WriteAborted")


def test_a_failure_that_is_aborted_too_is_raised():
    with pytest.raises(WriteAborted):
        finish(WriteAborted("no room"), WriteAborted("no room"))


@pytest.mark.usefixtures("database")
def test_an_idle_worker_reads_its_own_file_at_any_read_level(monkeypatch):
    worker = object.__new__(Worker)
    worker.using, worker._ready = "default", Product.objects.all
    worker._tasks = MagicMock(running=Product.objects.all)
    monkeypatch.setattr(ProcessNode, "read_barrier", lambda *_, **__: pytest.fail("it asks the leader"))
    with reads("leader"):
        assert worker._claim("worker", held=None) is None
        worker._requeue_orphans("worker", held=None)


@pytest.mark.usefixtures("database")
@pytest.mark.parametrize("message", ["a\0b", "\ud800", "x" * 10**6], ids=["NUL", "surrogate", "long"])
def test_the_traceback_of_any_error_can_be_stored(message):
    text = _failure(ValueError(message))["traceback"]
    assert text.startswith("ValueError: ")
    assert len(text) < 300_000
    assert Event.objects.update(text=text) == 0


def test_a_result_that_conflicts_each_time_is_stored_as_a_failure():
    """As one that is too large to be replayed does on a busy site."""
    *_, failure = finish(*[TransactionConflict("too large to replay")] * 5, 1)
    assert failure["exception_class_path"].endswith("TransactionConflict")
    assert finish(TransactionConflict("once"), 1)[-1]["status"] == "SUCCESSFUL"


def test_a_worker_looks_for_tasks_where_the_router_stores_them():
    pytest.importorskip("django_tasks_db")
    with (
        patch("django.apps.apps.is_installed", return_value=True),
        patch.dict(sys.modules, {"django_tasks_db.models": MagicMock()}),
        override_settings(DATABASE_ROUTERS=[SimpleNamespace(db_for_write=lambda *_, **__: "jobs")]),
        pytest.raises(CommandError, match="there is no database 'jobs'"),
    ):
        call_command("raft", "worker", "--batch")


def with_client(function):
    @wraps(function)
    def wrapper(*args, **kwargs):
        return function("client", *args, **kwargs) + 1

    return wrapper


@with_client
def send(client, text):
    return text


@pytest.mark.parametrize(
    ("args", "kwargs", "waits"), [(["ran"], {}, False), ([], {}, True), ([1, 2], {}, True), ([1], {"new": 1}, True)]
)
def test_only_a_task_that_never_began_waits_for_other_code(args, kwargs, waits):
    stored = SimpleNamespace(
        task=SimpleNamespace(func=send, takes_context=False), args_kwargs={"args": args, "kwargs": kwargs}
    )
    with pytest.raises(TypeError) as raised:
        send(*args, **kwargs)
    assert _needs_other_code(stored, raised.value) is waits


@pytest.mark.usefixtures("database")
@pytest.mark.parametrize(
    "begin", [lambda: connection.cursor().execute("BEGIN"), transaction.atomic().__enter__], ids=["SQL", "atomic"]
)
def test_a_transaction_that_a_task_leaves_open_is_rolled_back(begin):
    pytest.importorskip("django_tasks_db")
    worker, stored = object.__new__(Worker), MagicMock()
    worker.using = "default"
    stored.task.call = lambda *_: str([begin(), Event.objects.create(text="half")])
    with patch("django_tasks_db.compat.task_started"), pytest.raises(TransactionManagementError, match="left"):
        worker._call(stored)
    with transaction.atomic(durable=True):
        assert not Event.objects.exists()


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning", "ignore::ResourceWarning")
@pytest.mark.parametrize(
    ("end", "status"),
    [(sys.exit, 0), (lambda: sys.exit(3), 3), (lambda: sys.exit("why"), 1), (lambda: 1 / 0, 1), (lambda: None, 0)],
)
def test_a_forked_child_of_a_task_ends_where_the_task_does(end, status, tmp_path):
    def task():
        if child := os.fork():
            return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        file = (tmp_path / "file").open("w")
        file.write("unflushed")
        return end()

    worker, parent = object.__new__(Worker), os.getpid()
    worker._finish = MagicMock()
    compat = MagicMock(normalize_json=lambda value: value)
    try:
        with patch.dict(sys.modules, {"django_tasks_db.compat": compat}):
            worker._execute(MagicMock(task=MagicMock(call=task, takes_context=False)), held=None)
    finally:
        if os.getpid() != parent:
            os._exit(99)
    assert worker._finish.call_args.args[1] == {"status": "SUCCESSFUL", "return_value": status}
    assert (tmp_path / "file").read_text() == "unflushed"


def test_a_task_fails_with_its_own_error_even_if_that_is_frozen():
    @dataclass(frozen=True)
    class Declined(Exception):
        reason: str

    stored = MagicMock(task=MagicMock(call=MagicMock(side_effect=Declined("no money")), takes_context=False))
    worker = object.__new__(Worker)
    worker._finish = MagicMock()
    with patch.dict(sys.modules, {"django_tasks_db.compat": MagicMock()}):
        worker._execute(stored, held=None)
    assert worker._finish.call_args.args[1]["exception_class_path"].endswith("Declined")
