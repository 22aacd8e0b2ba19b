"""A worker does not send an aborted write again, and asks nothing of the leader while it is idle."""

from __future__ import annotations

from contextlib import nullcontext
from unittest.mock import MagicMock

import pytest
from ledger.models import Event
from shop.models import Product

from django_raftsqlite import reads
from django_raftsqlite.errors import WriteAborted
from django_raftsqlite.jobs.worker import Worker, _failure
from django_raftsqlite.node.process import ProcessNode


def finish(*answers):
    """Finish a successful task whose UPDATEs get these answers, and return what they were to store."""
    worker = object.__new__(Worker)
    worker._tasks, worker._mine, worker._announce = MagicMock(), MagicMock(), MagicMock()
    worker.stopped = lambda _seconds: pytest.fail("it waits in order to try again")
    update = MagicMock(side_effect=answers)
    worker._tasks.filter().filter().update = worker._mine().update = update
    worker._atomic = nullcontext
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
