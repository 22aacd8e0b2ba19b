"""The statements that replace a job's writes: they equal their originals, carry little, and find rows by key."""

from __future__ import annotations

import pytest

from django_raftsqlite.core.driver.locking import merging, write_set
from django_raftsqlite.core.driver.read_committed.transaction import ReadCommittedTransaction
from django_raftsqlite.core.exceptions import DatabaseError
from django_raftsqlite.core.sqlite.dry_run import pinned_rows
from django_raftsqlite.core.sqlite.entry import pack

from .busy_shop import begin, commits, paused, site
from .shop import FIRST, SECOND

__all__ = ["commits", "site"]

DELETE = "DELETE FROM item WHERE id = 3"
SPOILED = {
    "reordered": lambda writes: writes[::-1],
    "a deletion dropped": lambda writes: [each for each in writes if "DELETE" not in each[1].before],
    "a deletion doubled": lambda writes: [*writes, writes[-1]],
    "all dropped": lambda _: [],
}


def assert_refused(site, job, *statements):
    before = site.rows("SELECT * FROM item")
    with pytest.raises(DatabaseError, match=r"please report it|it found other rows"):
        for sql in (*statements, "COMMIT"):
            job.execute(sql)
    job.rollback()
    assert site.rows("SELECT * FROM item") == before


@pytest.mark.parametrize("updates", [2, 20], ids=["small", "large"])
@pytest.mark.parametrize("how", SPOILED)
def test_a_job_whose_writes_were_merged_wrongly_commits_nothing(site, monkeypatch, how, updates):
    monkeypatch.setattr(write_set, "merged", lambda writes: merging.merged(SPOILED[how]([*writes])))
    assert_refused(site, paused(site, *[FIRST] * updates, DELETE))


def test_a_wrong_row_is_noticed_even_if_only_a_rollback_to_would_show_it(site, monkeypatch):
    monkeypatch.setattr(write_set, "merged", lambda writes: merging.merged([*writes][::-1]))
    assert_refused(site, paused(site, FIRST, FIRST, "SAVEPOINT a", FIRST), "ROLLBACK TO a")


@pytest.mark.parametrize("values", [[2, 5], [3, 1], [2, 1, 3, 1]], ids=["value", "row", "one more row"])
def test_a_job_whose_write_was_pinned_wrongly_commits_nothing(site, monkeypatch, values):
    monkeypatch.setattr(pinned_rows, "_filled", lambda shape, _: shape.pinned._replace(values=values))
    monkeypatch.setattr(ReadCommittedTransaction, "_wants_lease", lambda _: False)
    assert_refused(site, begin(site), SECOND)


@pytest.mark.parametrize("index", ["(slug) WHERE NOT deleted", "(lower(slug))", "(shout)"])
def test_a_job_sends_only_the_columns_that_it_changed(site, commits, index):
    site.plain.executescript(
        f"""
        CREATE TABLE text (
            id INTEGER PRIMARY KEY, slug, deleted, rank, body NOT NULL, big AS (upper(slug)), shout AS (big || '!')
        );
        CREATE UNIQUE INDEX named ON text {index};
        INSERT INTO text SELECT id, id, 0, 0, zeroblob(9000) FROM item
        """
    )
    changes = ("rank = 7", "slug = slug + 1", "deleted = 1")
    paused(site, *(f"UPDATE text SET {each} WHERE id = {n}" for each in changes for n in (3, 2, 1))).commit()
    assert len(commits[-1]) == 3 and len(pack([each.parameters for each in commits[-1]])) < 100
    rows = site.rows("SELECT slug, deleted, rank, length(body) FROM text ORDER BY id")
    assert rows == [(n, 1, 7, 9000) for n in (2, 3, 4)]


def test_a_loop_that_writes_to_several_tables_is_committed_as_one_statement_for_each(site, commits):
    paused(
        site, *["INSERT INTO item (n) VALUES (1)", "INSERT INTO line (item) SELECT max(id) FROM item"] * 3
    ).commit()
    assert len(commits[-1]) == 2


@pytest.mark.slow
@pytest.mark.parametrize("counted", [1, 50, 500])
@pytest.mark.parametrize(("key", "search"), [("id", "(rowid=?)"), ("code", "(code=?)"), ("id, code", "AND code=?)")])
def test_pinned_writes_find_their_rows_by_key_whatever_the_statistics_say(site, commits, counted, key, search):
    fill = "INSERT OR IGNORE INTO grown SELECT value, value, 0, value FROM json_each('{}')".format
    site.rows(f"CREATE TABLE grown (id INTEGER, code TEXT, n, rank UNIQUE, PRIMARY KEY ({key}))")
    site.plain.executescript(f"{fill([*range(counted)])}; ANALYZE; {fill([*range(600)])}")
    writes = ("UPDATE grown SET n = 1", "UPDATE grown SET rank = rank + 1000", "DELETE FROM grown")
    paused(site, *(f"{each} WHERE id < 30" for each in writes)).commit()
    assert site.rows("SELECT count(*) FROM grown") == [(570,)]
    for sql, parameters, *_ in commits[-1]:
        (step,) = (row[3] for row in site.plain.execute(f"EXPLAIN QUERY PLAN {sql}", parameters) if "grown" in row[3])
        assert step.startswith("SEARCH") and step.endswith(search)
