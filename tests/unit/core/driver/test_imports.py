"""A job's INSERTs of values need no replay of its earlier writes, and give the answers that a replay would give."""

from __future__ import annotations

from unittest import mock

import pytest

from django_raftsqlite.core.driver import activity
from django_raftsqlite.core.driver.locking import pace, write_set
from django_raftsqlite.core.exceptions import IntegrityError

from .busy_shop import ADD, VISIT, begin, site

__all__ = ["site"]

pytestmark = pytest.mark.slow


@pytest.fixture(params=[False, True], ids=["on views", "under the lease"], autouse=True)
def every_transaction_is_a_job(request, site, monkeypatch):
    monkeypatch.setattr(activity, "JOB_WORK", 0)
    monkeypatch.setattr(pace.JobPace, "wants_lease", request.param)


def interrupted(site, job, *statements):
    """Run each statement after another writer has committed, and return the rows of the last."""
    for sql in statements:
        with job.lock, job.transaction._mutex:
            if job.transaction.session is not None:
                job.transaction._yield(is_busy=True)
        site.rows(VISIT)
        rows = job.execute(sql).fetchall()
    return rows


def add(name):
    return f"INSERT INTO item (name) VALUES ('{name}') RETURNING id"


def test_an_import_replays_nothing_until_it_reads_its_rows(site):
    job = begin(site)
    with mock.patch.object(write_set.WriteSet, "replay", side_effect=AssertionError):
        assert [interrupted(site, job, add(name)) for name in "def"] == [[(4,)], [(5,)], [(6,)]]
    assert job.execute("SELECT group_concat(name, '' ORDER BY id) FROM item").fetchall() == [("abcdef",)]
    job.commit()
    assert site.rows("SELECT id, name FROM item WHERE id > 3") == [(4, "d"), (5, "e"), (6, "f")]


@pytest.mark.parametrize(
    ("earlier", "later"),
    [
        (add("d"), add("d")),
        ("UPDATE item SET name = 'd' WHERE id = 2", add("d")),
        ("INSERT INTO item (id) VALUES (9)", "INSERT INTO item (id) VALUES (9)"),
        (
            "INSERT INTO \"Übung\" (code, nick) VALUES ('a', 'x')",
            "INSERT INTO \"Übung\" (code, nick) VALUES ('b', 'X')",
        ),
        ("INSERT INTO pair VALUES (5, 5, 0)", "INSERT INTO pair VALUES (5, 5.0, 1)"),
    ],
)
def test_an_insert_collides_with_an_earlier_write_of_its_job(site, earlier, later):
    job = begin(site)
    with pytest.raises(IntegrityError):
        interrupted(site, job, earlier, later)
    job.commit()


@pytest.mark.parametrize("frees", ["DELETE FROM item WHERE id = 2", "UPDATE item SET name = 'z' WHERE id = 2"])
def test_an_insert_takes_a_value_that_its_job_has_freed(site, frees):
    job = begin(site)
    assert interrupted(site, job, frees, add("b")) == [(4,)]
    job.commit()
    assert site.rows("SELECT id FROM item WHERE name = 'b'") == [(4,)]


UPSERT = "INSERT INTO item (name, n) VALUES ('{}', 5) ON CONFLICT (name) DO UPDATE SET n = n + excluded.n RETURNING n"
IGNORING = "INSERT INTO item (name, n) VALUES ('{}', 5) ON CONFLICT DO NOTHING RETURNING n"


def test_upserts_of_other_rows_replay_nothing(site):
    job = begin(site)
    with mock.patch.object(write_set.WriteSet, "replay", side_effect=AssertionError):
        interrupted(site, job, UPSERT.format("b"), UPSERT.format("d"), IGNORING.format("c"), IGNORING.format("e"))
    job.commit()
    assert site.rows("SELECT name, n FROM item") == [("a", 0), ("b", 5), ("c", 0), ("d", 5), ("e", 5)]


@pytest.mark.parametrize(
    ("earlier", "name", "upserted", "ignored"),
    [
        (UPSERT.format("d"), "d", 10, True),
        ("UPDATE item SET n = 2 WHERE id = 2", "b", 7, True),
        ("UPDATE item SET name = 'd', n = 1 WHERE id = 2", "d", 6, True),
        ("UPDATE item SET name = 'd', n = 1 WHERE id = 2", "b", 5, False),
        ("DELETE FROM item WHERE id = 2", "b", 5, False),
    ],
)
def test_an_upsert_sees_what_its_job_has_done_to_its_row(site, earlier, name, upserted, ignored):
    for sql, rows in ((UPSERT, [(upserted,)]), (IGNORING, [] if ignored else [(5,)])):
        job = begin(site)
        assert interrupted(site, job, earlier, sql.format(name)) == rows
        job.rollback()


def test_an_automatic_id_follows_an_explicit_one_of_its_job(site):
    assert interrupted(site, begin(site), "INSERT INTO item (id) VALUES (50)", ADD) == [(51,)]


def test_an_insert_into_a_table_without_a_counter_follows_the_rows_of_its_job(site):
    job = begin(site)
    interrupted(site, job, "INSERT INTO keyless VALUES (3)", "INSERT INTO keyless VALUES (4)")
    job.commit()
    assert site.rows("SELECT rowid, n FROM keyless") == [(1, 1), (2, 2), (3, 3), (4, 4)]


def test_a_subquery_of_an_insert_sees_the_rows_of_its_job(site):
    counting = "INSERT INTO item (n) VALUES ((SELECT count(*) FROM item)) RETURNING n"
    assert interrupted(site, begin(site), ADD, ADD, counting) == [(5,)]


def test_an_insert_may_refer_to_a_parent_that_its_job_has_added(site):
    job = begin(site)
    interrupted(site, job, ADD, "INSERT INTO line (item) VALUES (4)")
    job.commit()
    assert site.rows("SELECT item FROM line") == [(1,), (4,)]


def test_a_commit_fails_and_stays_open_if_an_insert_refers_to_a_parent_that_its_job_has_deleted(site):
    job = begin(site)
    interrupted(site, job, "DELETE FROM item WHERE id = 3", "INSERT INTO line (item) VALUES (3)")
    with pytest.raises(IntegrityError):
        job.commit()
    job.execute("DELETE FROM line WHERE item = 3")
    job.commit()
    assert site.rows("SELECT id FROM item") == [(1,), (2,)]


def test_a_rollback_to_a_savepoint_frees_the_values_of_an_import(site):
    job = begin(site)
    interrupted(site, job, add("d"), "SAVEPOINT a", add("e"), "ROLLBACK TO a", add("e"))
    job.commit()
    assert site.rows("SELECT name FROM item WHERE id > 3") == [("d",), ("e",)]
