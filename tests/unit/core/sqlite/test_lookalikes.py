"""A name, string or comment that looks like a keyword does not change what a statement is."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing

import pytest

from django_raftsqlite.core.driver.literals import MAX_PARAMETERS, with_literals
from django_raftsqlite.core.driver.pinning import NewRows, pin
from django_raftsqlite.core.driver.script import Step
from django_raftsqlite.core.exceptions import NotSupportedError
from django_raftsqlite.core.node.api import LockTimeouts
from django_raftsqlite.core.node.apply.overtime import Running
from django_raftsqlite.core.node.cluster.lease import WriteLockRequest
from django_raftsqlite.core.sqlite.determinism.connections import open_reader
from django_raftsqlite.core.sqlite.determinism.names import has_action
from django_raftsqlite.core.sqlite.entry import NewIds, Result, Statement
from django_raftsqlite.core.sqlite.sql.classify import FOR_UPDATE, classify
from django_raftsqlite.core.sqlite.text import has_keyword

from .replay import REGISTRARS, Replica, is_plain

IDS = NewIds("item", "id", 7, 7, True)


@pytest.fixture
def replica(make_replica: Callable[..., Replica]) -> Replica:
    return make_replica(
        'CREATE TABLE replacement (id INTEGER PRIMARY KEY, selected, "select", code UNIQUE,'
        ' note DEFAULT "on conflict replace")',
        "CREATE TABLE child (parent REFERENCES replacement)",
        "CREATE TABLE pragma_item (n)",
        "CREATE TABLE django_raftsqlite_note (n)",
    )


@pytest.mark.parametrize(
    ("sql", "found"),
    [
        ("(select 1)", True),
        ("'it''s'SELECT/**/1", True),
        ("selected, preselect, select$, :select, éselect", False),
        ("""'select', "select", `select`, [select], 'it''s select' /* select */ -- select""", False),
    ],
)
def test_a_keyword_is_a_bare_word(sql: str, found: bool) -> None:
    assert has_keyword(sql, "SELECT") == found


@pytest.mark.parametrize(
    ("sql", "direct"),
    [
        ('INSERT INTO replacement (selected, "select") VALUES (1, 2)', True),
        ("UPDATE replacement SET note = 'REPLACE INTO, or SELECT'", True),
        ("INSERT INTO django_raftsqlite_note VALUES ('_raftsqlite_meta is internal'), ('fts5_locale(')", True),
        ("UPDATE pragma_item SET n = n + 1", True),
        ("INSERT OR /* indeed */ REPLACE INTO replacement (id) VALUES (1)", False),
        ("UPDATE OR REPLACE replacement SET note = 1", True),  # which cannot collide
        ("UPDATE OR REPLACE replacement SET code = 1", False),
        ("REPLACE INTO replacement (id) VALUES (1)", False),
    ],
)
def test_only_keywords_cost_a_write_its_direct_way(replica: Replica, sql: str, direct: bool) -> None:
    assert is_plain(replica, sql) == direct


@pytest.mark.parametrize(
    "sql",
    [
        "CREATE TABLE other (a REFERENCES '_raftsqlite_state')",
        "ALTER TABLE child RENAME TO '_raftsqlite_ new'",
    ],
)
def test_another_spelling_does_not_pass_a_refusal(replica: Replica, sql: str) -> None:
    with closing(open_reader(replica.path, REGISTRARS)) as reader, pytest.raises(NotSupportedError):
        classify(reader, sql)


def test_the_marker_of_a_locking_read_counts_only_as_a_comment(replica: Replica) -> None:
    with closing(open_reader(replica.path, REGISTRARS)) as reader:
        assert not classify(reader, f"SELECT '{FOR_UPDATE}'").for_update
        assert classify(reader, f"SELECT '/*' {FOR_UPDATE}").for_update


@pytest.mark.parametrize(("value", "stopped"), [('"select"', False), ("'from'", False), ("(SELECT 1)", True)])
def test_only_a_statement_that_may_be_endless_is_interrupted(value: str, stopped: bool) -> None:
    write_lock = WriteLockRequest("", "", timeouts=LockTimeouts(wanted=-1.0))
    assert bool(Running(f"UPDATE t SET a = {value}", meant=False).overtime(write_lock, wanted=True)) == stopped


def test_a_column_named_cascade_is_no_action() -> None:
    assert not has_action('CREATE TABLE t ("cascade" REFERENCES p)')
    assert has_action("CREATE TABLE t (a REFERENCES p ON DELETE CASCADE)")


def test_a_string_is_no_numbered_parameter() -> None:
    sql = "SELECT '?1'" + ", ?" * (MAX_PARAMETERS + 1)
    assert len(with_literals(sql, [0] * (MAX_PARAMETERS + 1))[1]) == MAX_PARAMETERS


def test_a_string_does_not_keep_an_insert_from_being_pinned() -> None:
    sql = "INSERT INTO item (n) VALUES (1) ON CONFLICT (n) DO UPDATE SET n = 'ON CONFLICT'"
    assert pin(Statement(sql, None, 0, 0), IDS) == sql.replace("(n) VALUES (", '("id", n) VALUES (7, ')


@pytest.mark.parametrize(("sql", "seen"), [("SELECT valid FROM item_tags", False), ('SELECT "id" FROM "Item"', True)])
def test_only_a_query_that_names_the_table_reveals_its_new_id(sql: str, seen: bool) -> None:
    rows = NewRows()
    rows.wrote(Step(Statement("INSERT INTO item (n) VALUES (1)", None, 0, 0)), Result(new_ids=IDS))
    rows.read(sql, Result(rows=[(7,)]))
    assert bool(rows.given()) == seen
