"""The log may hold writes that are outside the dialect today. They replay as they did."""

from __future__ import annotations

from contextlib import closing

import pytest

from django_raftsqlite.core.sqlite.entry import Counts, Status

from .replay import Replica, open_origin, statement, use_protocol


def replica_at(folder, protocol: int) -> closing[Replica]:
    replica = Replica(folder / "db.sqlite3")
    replica.apply(use_protocol(protocol))
    replica.apply(open_origin())
    return closing(replica)


@pytest.mark.parametrize("protocol", [10, 11])
def test_a_trigger_gets_the_counters_that_its_entry_has(tmp_path, protocol):
    with replica_at(tmp_path, protocol) as replica:
        replica.done(
            "CREATE TABLE t (x)",
            "CREATE TABLE seen (a, b)",
            "CREATE TRIGGER g BEFORE INSERT ON t BEGIN INSERT INTO seen VALUES (last_insert_rowid(), changes());"
            " DELETE FROM t WHERE 0; INSERT INTO seen VALUES (0, changes()); END",
        )
        replica.done(statement("INSERT INTO t VALUES (1)")._replace(counts=Counts(7, ~2, 2)))
        assert replica.rows("SELECT * FROM seen") == [(7, 2), (0, 0)]


@pytest.mark.parametrize(("protocol", "stored"), [(10, 1), (11, 2)])
def test_changes_counts_a_full_text_tables_own_write_only_in_an_older_entry(tmp_path, protocol, stored):
    with replica_at(tmp_path, protocol) as replica:
        replica.done("CREATE TABLE t (x UNIQUE)", "CREATE VIRTUAL TABLE found USING fts5 (a)")
        counting = statement("INSERT INTO t SELECT changes()")._replace(counts=Counts(2, 2, 2))
        replica.done("INSERT INTO found VALUES ('a'), ('b')", counting)
        assert replica.rows("SELECT * FROM t") == [(stored,)]


@pytest.mark.parametrize(("protocol", "is_noticed"), [(10, False), (11, True)])
def test_a_name_without_quotes_is_read_as_its_entrys_protocol_says(tmp_path, protocol, is_noticed):
    with replica_at(tmp_path, protocol) as replica:
        replica.done("CREATE TABLE price€ (x)", "INSERT INTO price€ (rowid) VALUES (9223372036854775807)")
        outcome = replica.run("INSERT INTO price€ VALUES (1)")
        assert (outcome.status is Status.ERROR) == is_noticed  # SQLite picks that rowid at random
