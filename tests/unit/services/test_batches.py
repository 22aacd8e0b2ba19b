"""batches: several writes as one request, and writes that nobody waits for, as a Django project uses them."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

import pytest
from django.db import IntegrityError, NotSupportedError, OperationalError, ProgrammingError, connection, transaction
from django.db.transaction import TransactionManagementError
from django.test import SimpleTestCase, TestCase
from ledger.models import Account, Event

from django_raftsqlite import CommitOutcomeUnknown, Unavailable, batches, later, reads, retry
from django_raftsqlite.backend.consistency import UserSession
from django_raftsqlite.backend.gateway import batches as queue
from django_raftsqlite.backend.gateway import gateway
from django_raftsqlite.backend.nodes import node_of
from django_raftsqlite.core import exceptions as driver
from django_raftsqlite.core.node.process import ProcessNode
from django_raftsqlite.core.sqlite.sql.direct_writes import KnownSchema
from django_raftsqlite.status import node_figures
from tests.support.django_tests import run_as_test

pytestmark = pytest.mark.usefixtures("database")

INSERT = "INSERT INTO ledger_account(name, balance) VALUES (%s, %s)"
BAD = (INSERT, ["a", -1])


def names() -> list[str]:
    return [*Account.objects.values_list("name", flat=True)]


def fail_with(monkeypatch: pytest.MonkeyPatch, error: Exception) -> None:
    def submit(*_args: Any, **_options: Any) -> Any:
        raise error

    monkeypatch.setattr(ProcessNode, "submit_groups", submit)


# Waited for -----------------------------------------------------------------------------------------------------


def test_a_query_keeps_to_the_read_level(monkeypatch: pytest.MonkeyPatch) -> None:
    def lag(*_args: Any, **_options: Any) -> None:
        raise driver.Unavailable("this node lags", "too slow")

    monkeypatch.setattr(ProcessNode, "read_barrier", lag)
    with reads("leader"):
        batches.execute([(INSERT, ["a", 1])])
        with pytest.raises(Unavailable, match="lags"):
            batches.execute(["SELECT name FROM ledger_account"])


def test_each_statement_has_an_answer() -> None:
    inserted, updated = batches.execute(
        [
            ("INSERT INTO ledger_account(name, balance) VALUES (%s, %s), ('100%%', 7) RETURNING balance", ["a", 1]),
            "UPDATE ledger_account SET balance = balance + 1",
        ]
    )
    assert isinstance(inserted, batches.Result)
    assert isinstance(updated, batches.Result)
    assert (inserted.rows, updated.rowcount) == ([(1,), (7,)], 2)
    assert names() == ["a", "100%"]


def test_of_an_atomic_batch_that_fails_nothing_is_kept_and_the_error_is_djangos() -> None:
    with pytest.raises(IntegrityError, match="balance_is_never_negative") as caught:
        batches.execute([(INSERT, ["b", 1]), BAD, (INSERT, ["c", 1])])
    assert caught.value.__notes__ == ["The whole batch was rolled back. The error is in statement 2."]
    assert names() == []


def test_a_statement_that_fails_for_itself_has_its_error_as_its_answer() -> None:
    _, error, _ = batches.execute([(INSERT, ["b", 1]), BAD, (INSERT, ["c", 1])], atomic=False)
    assert isinstance(error, IntegrityError)
    assert batches.code_of(error) == "SQLITE_CONSTRAINT_CHECK"
    assert names() == ["b", "c"]


@pytest.mark.parametrize("call", [lambda: batches.execute([(INSERT, ["a", 1])]), batches.flush])
def test_what_would_wait_for_its_own_transaction_says_what_to_do_instead(call: Callable[[], object]) -> None:
    with transaction.atomic(), pytest.raises(TransactionManagementError, match=r"batches\.send\(\)"):
        call()
    connection.set_autocommit(False)
    try:
        with pytest.raises(TransactionManagementError, match=r"batches\.send\(\)"):
            call()
    finally:
        connection.rollback()
        connection.set_autocommit(True)


def test_a_list_of_statements_is_needed() -> None:
    with pytest.raises(TypeError, match=r"write \[sql\]"):
        batches.execute("DELETE FROM ledger_account")


def test_what_was_written_is_never_repeated_and_is_in_the_token_of_its_user() -> None:
    session, runs = UserSession(), []
    with session, pytest.raises(OperationalError):
        for attempt in retry(on=OperationalError):
            with attempt:
                runs.append(attempt.number)
                batches.execute([(INSERT, ["a", 1])])
                raise OperationalError
    assert runs == [1]
    assert session.wrote == {"default"}


@pytest.mark.parametrize(
    ("given", "expected", "wrote"),
    [
        (driver.Unavailable("no leader", "no leader"), Unavailable, set()),
        (driver.CommitOutcomeUnknown("?"), CommitOutcomeUnknown, {"default"}),
    ],
)
def test_what_the_group_cannot_take_is_raised_as_by_any_write(
    monkeypatch: pytest.MonkeyPatch, given: Exception, expected: type[Exception], wrote: set[str]
) -> None:
    fail_with(monkeypatch, given)
    session = UserSession()
    with session, pytest.raises(expected):
        batches.execute([(INSERT, ["a", 1])])
    assert session.wrote == wrote


# Not waited for -------------------------------------------------------------------------------------------------


def test_what_is_sent_takes_effect_in_that_order() -> None:
    for number in range(100):
        batches.send([("INSERT INTO ledger_event(text, created) VALUES (%s, '2026-01-01')", [str(number)])])
    assert batches.flush()
    assert [*Event.objects.values_list("text", flat=True)] == [*map(str, range(100))]


def test_what_is_sent_within_a_transaction_goes_after_its_commit_or_never() -> None:
    with transaction.atomic():
        Account.objects.create(name="mine")
        batches.send([(INSERT, ["sent", 1])])
    batches.flush()
    assert names() == ["mine", "sent"]
    with pytest.raises(ZeroDivisionError), transaction.atomic():
        batches.send([(INSERT, ["lost", 1])])
        raise ZeroDivisionError
    batches.flush()
    assert names() == ["mine", "sent"]


def test_an_error_of_what_was_sent_is_told_without_values(caplog: pytest.LogCaptureFixture) -> None:
    told: list[Exception] = []
    batches.send([BAD], failed=told.append)
    batches.send([BAD])
    batches.flush()
    assert [type(error) for error in told] == [IntegrityError]
    (record,) = caplog.records
    assert record.getMessage() == f"a write from batches.send() failed with SQLITE_CONSTRAINT_CHECK: {INSERT}"


def test_what_the_group_does_not_take_is_dropped_and_counted(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    before = node_figures()["counters"]["dropped"]
    monkeypatch.setattr(batches.batches._dropped, "_told", -batches.batches.TOLD_EVERY)
    fail_with(monkeypatch, driver.Unavailable("nobody leads", "no leader"))
    for _ in range(5):
        batches.send([(INSERT, ["a", 1])])
        batches.flush()
    assert node_figures()["counters"]["dropped"] == before + 5
    assert [record.levelno for record in caplog.records] == [logging.WARNING]


def test_a_sender_that_is_too_fast_waits_until_the_queue_stalls_and_later_never_waits(monkeypatch) -> None:
    told: list[Exception] = []
    monkeypatch.setattr(batches.batches, "MOST_WAITING", 2)
    monkeypatch.setattr(batches.batches, "STALLED_SECONDS", 10**6)
    for number in range(50):
        batches.send([(INSERT, [f"n{number}", 1])], failed=told.append)
    assert batches.flush()
    assert (told, Account.objects.count()) == ([], 50)

    monkeypatch.setattr(batches.batches.Sender, "_has_room", lambda *_: False)
    before = node_figures()["counters"]["dropped"]
    later.insert(Account(name="later"))
    monkeypatch.setattr(batches.batches, "STALLED_SECONDS", 0.01)
    batches.send([(INSERT, ["stalled", 1])])
    assert node_figures()["counters"]["dropped"] == before + 2


def test_writes_that_run_one_by_one_keep_the_queue_from_counting_as_stalled() -> None:
    sender, moves = gateway("default").batches, []
    with sender._changed:  # so that the thread takes all at once
        for name in "abc":
            answers = sender.send([("INSERT INTO ledger_account(name, balance) SELECT ?, 1", (name,))])
            answers.add_done_callback(lambda _: moves.append(sender._moved))
    assert sender.flush()
    assert len(set(moves)) == 3


def test_a_rule_with_fail_leaves_other_queued_writes_together(monkeypatch: pytest.MonkeyPatch) -> None:
    with connection.cursor() as cursor:
        cursor.execute(
            "CREATE TABLE guarded(x UNIQUE ON CONFLICT FAIL, a REFERENCES ledger_account ON DELETE CASCADE)"
        )
        try:
            with pytest.raises(NotSupportedError, match="FAIL"):
                batches.execute(["INSERT INTO guarded(x) VALUES (1), (1)"])
            monkeypatch.setattr(batches.batches.Sender, "_run_alone", lambda *_: 1 / 0)
            batches.execute([(INSERT, ["a", 1])])
            batches.execute([("INSERT OR ABORT INTO guarded(x) VALUES (%s)", [2])])
            assert cursor.execute("SELECT x FROM guarded").fetchall() == [(2,)]
        finally:
            cursor.execute("DROP TABLE guarded")


def test_an_atomic_batch_keeps_no_row_after_a_trigger_that_another_process_has_created(monkeypatch) -> None:
    with connection.cursor() as cursor:
        cursor.execute("CREATE TABLE guarded(x)")
        try:
            batches.execute([(INSERT, ["a", 1])])
            with monkeypatch.context() as patched:  # only the process that changes the schema hears of it
                patched.setattr(KnownSchema, "forget", lambda _: None)
                cursor.execute(
                    "CREATE TRIGGER g BEFORE INSERT ON guarded WHEN new.x = 2 BEGIN SELECT raise(FAIL, 'no'); END"
                )
            with pytest.raises(NotSupportedError, match="FAIL"):
                batches.execute(["INSERT INTO guarded SELECT 1 UNION ALL SELECT 2"])
            assert cursor.execute("SELECT x FROM guarded").fetchall() == []
        finally:
            cursor.execute("DROP TABLE guarded")


def test_an_atomic_batch_keeps_no_row_after_a_trigger_that_is_created_while_it_waits(monkeypatch) -> None:
    run_each = queue._run_each

    def after_a_migration(own: Any, batch: Any) -> Any:
        own.execute("CREATE TRIGGER g BEFORE INSERT ON guarded WHEN new.x = 2 BEGIN SELECT raise(FAIL, 'no'); END")
        return run_each(own, batch)

    monkeypatch.setattr(queue, "_run_each", after_a_migration)
    with connection.cursor() as cursor:
        cursor.execute("CREATE TABLE guarded(x)")
        try:
            with pytest.raises(NotSupportedError, match="FAIL"):
                batches.execute(["INSERT INTO guarded SELECT 1 UNION ALL SELECT 2"])
            assert cursor.execute("SELECT x FROM guarded").fetchall() == []
        finally:
            cursor.execute("DROP TABLE guarded")


def test_what_finds_no_room_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    told: list[Exception] = []

    def send(*_args: Any, patient: bool, **_options: Any) -> Any:
        assert not patient
        raise driver.Unavailable("too many", "too slow")

    monkeypatch.setattr("django_raftsqlite.backend.gateway.batches.Sender.send", send)
    batches.send([(INSERT, ["a", 1])], failed=told.append)
    assert [type(error) for error in told] == [Unavailable]


def test_what_no_batch_can_have_is_refused_at_once() -> None:
    with pytest.raises(ProgrammingError, match="BEGIN is not allowed in a batch"):
        batches.send(["BEGIN"])


# In tests -------------------------------------------------------------------------------------------------------


def test_in_a_testcase_all_of_it_is_part_of_the_test_and_rolled_back() -> None:
    def body() -> None:
        Account.objects.create(name="first")
        with pytest.raises(IntegrityError):
            batches.execute([(INSERT, ["gone", 1]), BAD])
        answers = batches.execute([(INSERT, ["a", 1]), BAD, (INSERT, ["b", 1])], atomic=False)
        assert [type(answer) for answer in answers] == [batches.Result, IntegrityError, batches.Result]
        batches.send([(INSERT, ["sent", 1])])
        assert batches.flush()
        assert names() == ["first", "a", "b", "sent"]
        with TestCase.captureOnCommitCallbacks(execute=True), transaction.atomic():
            batches.send([(INSERT, ["later", 1])])
        assert names()[-1] == "later"

    run_as_test(TestCase, body)
    assert names() == []


def test_a_test_that_must_not_use_the_database_cannot() -> None:
    def body() -> None:
        with pytest.raises(Exception, match="connections to 'default' are not allowed"):
            batches.send([(INSERT, ["a", 1])])

    run_as_test(SimpleTestCase, body)
    assert node_of("default") is not None
    assert names() == []


def test_parameters_may_be_reused_once_they_are_handed_over() -> None:
    row: list[Any] = ["", 0]
    with transaction.atomic():
        for name in "ab":
            row[0] = name
            batches.send([(INSERT, row)])
    assert batches.flush()
    assert names() == ["a", "b"]


@pytest.mark.parametrize("kind", [memoryview, lambda buffer: buffer])
def test_a_buffer_may_be_reused_once_it_is_handed_over(kind: Any) -> None:
    buffer, sql = bytearray(b"a"), INSERT.replace("%s", "CAST(%s AS TEXT) /* sqlite */", 1)
    with transaction.atomic():
        batches.send([(sql, (kind(buffer), 0))])
        buffer[0] = ord("b")
        batches.send([(sql % ("%(name)s", "0"), {"name": kind(buffer)})])
        buffer[0] = ord("c")
    assert batches.flush()
    assert names() == ["a", "b"]
