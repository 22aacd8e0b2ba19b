"""The states that a transaction stores, and the tables of its transitions."""

from __future__ import annotations

from itertools import product

import pytest

from django_raftsqlite.core.driver.read_committed.transaction import ReadCommittedTransaction
from django_raftsqlite.core.driver.serializable import SerializableTransaction
from django_raftsqlite.core.driver.states import ENDED, READ_COMMITTED, SERIALIZABLE, TransactionState
from django_raftsqlite.core.driver.transaction import Transaction
from django_raftsqlite.core.exceptions import InternalError, LeaseTimeout, ProgrammingError, TransactionConflict
from django_raftsqlite.core.node.api import Urgency
from django_raftsqlite.core.sqlite.sql.classify import FOR_UPDATE_NOWAIT

from .shop import FIRST, MANY, SECOND

TABLES = pytest.mark.parametrize("table", [SERIALIZABLE, READ_COMMITTED], ids=["serializable", "read committed"])
KINDS = pytest.mark.parametrize("kind", [SerializableTransaction, ReadCommittedTransaction])
on_views = pytest.mark.parametrize("site", ["views"], indirect=True)


def begin(site, kind):
    connection = site.connect()
    connection.read_committed = kind is ReadCommittedTransaction
    connection.execute("BEGIN")
    return connection


def before_each_move(monkeypatch, transaction, action):
    """Call ``action`` with each new state, just before the transaction enters it."""

    def move_to(state):
        if state is not transaction.state:
            action(state)
        Transaction._move_to(transaction, state)

    monkeypatch.setattr(transaction, "_move_to", move_to)


def record_moves(monkeypatch, transaction):
    names = [transaction.state.name]
    before_each_move(monkeypatch, transaction, lambda state: names.append(state.name))
    return names


def sources(table, state):
    return {each.name for each, following in table.items() if state in following}


# ---- the tables


@TABLES
def test_a_table_lists_exactly_the_states_that_a_new_transaction_can_reach(table):
    reached = {TransactionState.READING}
    for _ in table:
        reached = reached.union(*(table[state] for state in reached))
    assert reached == set(table)


def test_each_state_belongs_to_a_table():
    assert {*SERIALIZABLE, *READ_COMMITTED} == set(TransactionState)


@TABLES
def test_a_running_transaction_can_be_lost_or_ended_in_any_state(table):
    assert all(table[state] >= ENDED for state in table.keys() - ENDED)


@TABLES
def test_a_lost_transaction_can_only_end_and_nothing_follows_the_end(table):
    assert table[TransactionState.LOST] == {TransactionState.OVER}
    assert not table[TransactionState.OVER]


def test_only_a_revalidation_gives_the_write_lock_back():
    assert sources(SERIALIZABLE, TransactionState.HAS_WRITE_LOCK) == {"READING", "REVALIDATING"}


def test_a_transaction_leaves_the_lease_only_by_reporting_its_locks():
    assert READ_COMMITTED[TransactionState.UNDER_LEASE] - ENDED == {TransactionState.REPORTING}
    assert sources(READ_COMMITTED, TransactionState.UNDER_LEASE) == {"ON_VIEW"}


# ---- a transaction follows its table


@on_views
@KINDS
def test_a_transition_that_is_not_listed_raises_and_changes_nothing(site, kind):
    transaction = begin(site, kind).transaction
    transaction._failure = TransactionConflict("a row has changed")
    errors = {TransactionState.LOST: TransactionConflict, TransactionState.OVER: ProgrammingError}
    for old, new in product(kind.transitions, TransactionState):
        transaction.state = old
        if new is old or new in kind.transitions[old]:
            transaction._move_to(new)
            assert transaction.state is new
        else:
            with pytest.raises(errors.get(old, InternalError)):
                transaction._move_to(new)
            assert transaction.state is old


@on_views
@KINDS
@pytest.mark.parametrize("end", ["rollback", "close"])
def test_a_rollback_frees_the_rows_whatever_state_is_stored(site, kind, end):
    for state in kind.transitions:
        connection = begin(site, kind)
        connection.execute(FIRST)
        transaction = connection.transaction
        transaction.state = state
        getattr(connection, end)()
        assert transaction.state is TransactionState.OVER
        assert not site.holders()
        site.rows("UPDATE item SET n = n + 10 WHERE id = 1")
    assert site.rows("SELECT n FROM item WHERE id = 1") == [(10 * len(kind.transitions),)]


def test_a_serializable_transaction_passes_through_the_states_that_are_drawn(site, monkeypatch):
    connection = begin(site, SerializableTransaction)
    moves = record_moves(monkeypatch, connection.transaction)
    for step in ("SELECT n FROM item", SECOND):
        connection.execute(step).fetchall()
    assert moves == ["READING", "HAS_WRITE_LOCK"]
    holder = site.begin(FIRST)
    assert moves[2:] == ["YIELDED"]
    waiter = site.start(connection.execute, FIRST)
    assert moves[3:] == ["REVALIDATING", "HAS_WRITE_LOCK", "REVALIDATING", "WAITS_FOR_ROW"]
    holder.commit()
    assert isinstance(waiter.exception(), TransactionConflict)  # the row that it had read has changed
    connection.rollback()
    assert moves[7:] == ["REVALIDATING", "LOST", "OVER"]


@on_views
def test_a_read_committed_transaction_passes_through_the_states_that_are_drawn(site, monkeypatch):
    connection = site.begin()
    transaction = connection.transaction
    moves = record_moves(monkeypatch, transaction)
    with transaction._mutex:  # which keeps the transaction from yielding
        for step in (FIRST, MANY):
            connection.execute(step)
        assert moves == ["READING", "ON_VIEW", "UNDER_LEASE"]
        transaction.session.rollback()
        connection.execute("SAVEPOINT s")
        assert moves[3:] == ["REPORTING"]
    site.rows("UPDATE item SET n = 1 WHERE id = 2")
    with pytest.raises(TransactionConflict):
        connection.execute(FIRST)
    connection.rollback()
    assert moves[4:] == ["LOST", "OVER"]


@on_views
def test_a_transaction_whose_first_lock_is_refused_goes_on_reading(site):
    site.begin(FIRST)
    connection = site.begin()
    with pytest.raises(LeaseTimeout):
        connection.execute(f"SELECT n FROM item WHERE id = 1 {FOR_UPDATE_NOWAIT}")
    assert connection.transaction.state is TransactionState.READING
    connection.execute(SECOND)
    connection.commit()
    assert site.rows("SELECT n FROM item ORDER BY id") == [(0,), (1,), (0,)]


@on_views
def test_a_transaction_that_is_lost_just_after_its_check_does_not_read_past_its_writes(site, monkeypatch):
    connection = site.begin(FIRST)
    transaction = connection.transaction
    monkeypatch.setattr(transaction, "check", lambda: transaction._lose(TransactionConflict("as in a failed yield")))
    with pytest.raises(TransactionConflict, match="already been rolled back"):
        connection.execute("SELECT n FROM item")


# ---- signal handlers


def write_yield_and_commit(connection):
    transaction = connection.transaction
    for step in (FIRST, MANY):
        connection.execute(step)
    with connection.lock:
        transaction.yield_lock(Urgency.NOW)
    connection.execute(SECOND)
    connection.commit()


STEPS = pytest.mark.parametrize(
    ("kind", "state"),
    [
        (SerializableTransaction, TransactionState.HAS_WRITE_LOCK),
        (SerializableTransaction, TransactionState.REVALIDATING),
        (ReadCommittedTransaction, TransactionState.ON_VIEW),
        (ReadCommittedTransaction, TransactionState.UNDER_LEASE),
    ],
)


def assert_nothing_is_left(site):
    assert not site.holders()
    site.rows("UPDATE item SET n = n + 10")
    assert site.rows("SELECT n FROM item") == [(10,)] * 3


@on_views
@STEPS
def test_an_interruption_just_before_a_transition_leaves_nothing_held(site, monkeypatch, kind, state):
    connection = begin(site, kind)

    def interrupt(new):
        if new is state:
            raise KeyboardInterrupt

    before_each_move(monkeypatch, connection.transaction, interrupt)
    with pytest.raises(KeyboardInterrupt):
        write_yield_and_commit(connection)
    assert_nothing_is_left(site)
    connection.close()


@on_views
@STEPS
def test_a_statement_cannot_revive_a_transaction_that_a_handler_has_rolled_back(site, monkeypatch, kind, state):
    connection = begin(site, kind)
    before_each_move(monkeypatch, connection.transaction, lambda new: new is state and connection.rollback())
    with pytest.raises(ProgrammingError, match="signal handler"):
        write_yield_and_commit(connection)
    assert not connection.in_transaction
    assert_nothing_is_left(site)
