"""The planner's statistics are renewed where they are missing or out of date, and only there."""

from __future__ import annotations

from io import StringIO
from unittest.mock import Mock

import pytest
from django.core.management import CommandError, call_command
from django.db import OperationalError, connection, transaction

from django_raftsqlite.backend.gateway import gateway
from django_raftsqlite.management import planner
from django_raftsqlite.statistics import analyze

TABLE = 'odd "100%" table'
QUOTED = '"odd ""100%"" table"'


def sql(text: str) -> list:
    with connection.cursor() as cursor:
        return cursor.execute(text).fetchall()


def add_rows(count: int) -> None:
    sql(
        f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {count})"
        f" INSERT INTO {QUOTED} (customer, paid) SELECT i, i % 2 FROM n"
    )


@pytest.fixture(autouse=True)
def _table(database):
    sql(f"CREATE TABLE {QUOTED} (id INTEGER PRIMARY KEY, customer, paid)")
    sql(f"CREATE INDEX by_customer ON {QUOTED} (customer)")
    sql(f"CREATE INDEX by_paid ON {QUOTED} (paid)")
    sql(f"CREATE INDEX of_nothing ON {QUOTED} (id) WHERE paid = 7")
    yield
    sql(f"DROP TABLE {QUOTED}")


def test_the_plan_improves_and_a_second_run_writes_nothing() -> None:
    def plan() -> str:
        return sql(f"EXPLAIN QUERY PLAN SELECT * FROM {QUOTED} WHERE customer = 5 AND paid = 1")[0][3]

    add_rows(1000)
    assert "by_paid" in plan()
    out = StringIO()
    call_command("raft", "analyze", stdout=out)
    assert out.getvalue() == f"Analyzed {TABLE}.\n"
    sql(f"SELECT 1 FROM {QUOTED} LIMIT 1")  # EXPLAIN alone does not look for a newer schema
    assert "by_customer" in plan()
    index = gateway("default").applied_index()
    assert analyze("default") == []
    assert gateway("default").applied_index() == index


def test_a_table_is_analyzed_when_it_is_large_has_doubled_has_halved_or_has_a_new_index() -> None:
    steps = [
        (lambda: add_rows(999), False),
        (lambda: add_rows(1), True),
        (lambda: add_rows(999), False),
        (lambda: add_rows(1), True),
        (lambda: sql(f"CREATE INDEX by_both ON {QUOTED} (paid, customer)"), True),
        (lambda: sql(f"DELETE FROM {QUOTED} WHERE id > 1001"), False),
        (lambda: sql(f"DELETE FROM {QUOTED} WHERE id > 1000"), True),
    ]
    for step, expected in steps:
        step()
        assert analyze("default") == [TABLE] * expected
        assert analyze("default") == []


def scans() -> bool:
    """Whether a lookup of five primary keys, or of one customer, reads the whole table."""
    sql(f"SELECT 1 FROM {QUOTED} LIMIT 1")
    lookups = ("id IN (11, 12, 13, 14, 15)", "customer = 1")
    return any("SCAN" in sql(f"EXPLAIN QUERY PLAN SELECT * FROM {QUOTED} WHERE {each}")[0][3] for each in lookups)


@pytest.mark.slow
@pytest.mark.parametrize("left", [2, 1000])
def test_a_table_that_is_drained_at_night_gets_no_statistics_of_that_state(left: int) -> None:
    add_rows(10_001)
    assert analyze("default") == [TABLE]
    sql(f"DELETE FROM {QUOTED} WHERE id > {left}")
    sql(f"UPDATE {QUOTED} SET customer = 1")
    assert analyze("default") == []
    assert not scans()


def test_statistics_that_describe_a_drained_table_are_removed_and_those_of_others_come_back() -> None:
    sql(
        "CREATE TABLE large AS WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1000)"
        " SELECT i FROM n"
    )
    try:
        add_rows(2)
        sql("ANALYZE")
        assert scans()
        assert analyze("default") == ["large"]
        assert not scans()
        with transaction.atomic():
            add_rows(1)
            assert not scans()
        assert sql("SELECT tbl FROM sqlite_stat1") == [("large",)]
        index = gateway("default").applied_index()
        assert (analyze("default"), gateway("default").applied_index()) == ([], index)
    finally:
        sql("DROP TABLE large")


def raft(*words: str) -> str:
    out = StringIO()
    call_command("raft", *words, stdout=out)
    return out.getvalue()


@pytest.mark.slow
def test_the_status_names_a_large_table_until_it_is_analyzed() -> None:
    steps = [
        (lambda: add_rows(9999), False),
        (lambda: add_rows(1), True),
        (analyze, False),
        (lambda: sql(f"INSERT INTO {QUOTED} (id) VALUES (1000000)"), False),
        (lambda: add_rows(10_000), True),
        (lambda: raft("compatibility"), False),
    ]
    for step, expected in steps:
        step()
        assert (f"statistics of {TABLE} are missing or far off" in raft("status")) == expected


@pytest.mark.slow
def test_a_command_that_could_not_analyze_says_what_to_type(monkeypatch) -> None:
    monkeypatch.setattr(planner, "analyze", Mock(side_effect=OperationalError("no leader")))
    with pytest.raises(CommandError, match=r"rows are in place.*no leader.*raft analyze --database default"):
        raft("compatibility")
