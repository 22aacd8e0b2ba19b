"""A log that the first release wrote gives what it gave there: the same rows, outcomes and digests.

Else members would differ while a group is upgraded, and an archive would no longer lead to what was in the database.
The constants come from this very file, run with the first release (commit 341efd3): ``python -m
tests.unit.core.sqlite.test_first_release``.
"""

from __future__ import annotations

import hashlib
import tempfile
from pathlib import Path
from unittest import mock

import pytest

from django_raftsqlite.core.sqlite.determinism.functions import StatementCounters
from django_raftsqlite.core.sqlite.dry_run.speculative import SpeculativeConnection
from django_raftsqlite.core.sqlite.entry import Outcome, Result, Statement, result_digest
from django_raftsqlite.core.sqlite.errors import StatementError
from django_raftsqlite.core.sqlite.sql.judgement import Judgement

from .replay import CLOCK, REGISTRARS, Replica, open_origin, statement, use_protocol

pytestmark = pytest.mark.slow

MANY = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 3000)"
ASK = "last_insert_rowid(), changes(), total_changes()"

SCHEMA = (
    "CREATE TABLE parent(id INTEGER PRIMARY KEY, name TEXT UNIQUE, at DEFAULT CURRENT_TIMESTAMP,"
    " r DEFAULT (random()))",
    "CREATE TABLE child(id INTEGER PRIMARY KEY AUTOINCREMENT, parent REFERENCES parent ON DELETE CASCADE, a, b, c)",
    "CREATE TABLE pair(name TEXT PRIMARY KEY, n) WITHOUT ROWID",
    "CREATE INDEX child_a ON child(a)",
    "CREATE TRIGGER born AFTER INSERT ON parent BEGIN"
    " INSERT INTO child(parent, a, b, c) VALUES (new.id, last_insert_rowid(), changes(), 0); END",
    "CREATE VIRTUAL TABLE ft USING fts5(body)",
)
AUTOCOMMIT = (
    "INSERT INTO parent(id, name) VALUES (7, 'seven'), (8, 'eight')",
    f"INSERT INTO child(a, b, c) VALUES ({ASK})",
    "INSERT INTO parent(name) VALUES ('seven')",
    "INSERT INTO parent(name) VALUES ('seven') ON CONFLICT(name) DO UPDATE SET at = 'later' RETURNING *",
    "INSERT OR FAIL INTO parent(name) VALUES ('nine'), ('seven')",
    "INSERT INTO pair VALUES ('a', randomblob(5))",
    "INSERT INTO ft VALUES ('red fish'), ('blue fish')",
    "WITH replace AS (SELECT 1 AS x) SELECT x FROM replace",
    "INSERT INTO missing VALUES (1)",
    f"{MANY} INSERT INTO child(a, b, c) SELECT i % 7, i, zeroblob(i) FROM n",
    "ANALYZE",
    "UPDATE child SET b = b + 1",
    "DELETE FROM parent WHERE id = 7",
    "DELETE FROM ft WHERE ft MATCH 'red'",
    "PRAGMA user_version = 3",
    "ALTER TABLE pair ADD COLUMN more DEFAULT 5",
)
INTERACTIVE = (
    "INSERT INTO parent(name) VALUES ('within')",
    f"INSERT INTO child(a, b, c) VALUES ({ASK})",
    "UPDATE child SET c = 'x' WHERE id IN (SELECT id FROM child WHERE a = 3 AND b > 20 LIMIT 2)",
    "INSERT INTO parent(name) VALUES ('within')",
    f"{MANY} UPDATE child SET c = NULL WHERE b IN (SELECT i FROM n)",
)


def seen(replica: Replica) -> list[Statement]:
    """The statements of a transaction with what their author saw."""
    with mock.patch.object(StatementCounters, "refuse_unknown"):  # that release sent no counters with a statement
        speculative = SpeculativeConnection(replica.path, REGISTRARS, durable=False)
    speculative._judge.check = lambda _: Judgement()  # that release let a trigger read the counters
    writes = []
    try:
        speculative.begin({})
        for number, sql in enumerate(INTERACTIVE):
            write = statement(sql, seed=number)
            try:
                digest = result_digest(0, speculative.execute(write))
            except StatementError as error:
                digest = result_digest(error.code, None)
            writes.append(write._replace(expect=digest))
    finally:
        speculative.close()
    return writes


def replay(folder: Path, protocol: int) -> tuple[str, str, str]:
    """Apply one log, written for this version of the protocol: what :data:`GAVE` has."""
    replica = Replica(folder / "db.sqlite3")
    outcomes: list[Outcome] = []
    try:
        if protocol > 1:
            replica.apply(use_protocol(protocol))
        replica.apply(open_origin())
        for number, sql in enumerate((*SCHEMA, *AUTOCOMMIT)):
            outcomes.append(replica.run(statement(sql, clock=CLOCK + number, seed=number)))
        outcomes += replica.apply(*(replica.next(sql) for sql in AUTOCOMMIT[:9]))
        outcomes.append(replica.run(*seen(replica), base=replica.machine.base))
        outcomes.append(replica.run("VACUUM", solo=True))
        results = [outcome.result or Result() for outcome in outcomes]
        told = [(int(outcome.status), outcome.code) for outcome in outcomes]
        told += [(result.rows, result.rowcount, result.lastrowid) for result in results]
        tables = ("parent", "child", "pair", "ft")
        rows = [replica.rows(f"SELECT * FROM {table}") for table in tables]
        return short(told), short(rows), replica.machine.digest.hex()
    finally:
        replica.close()


def short(value: object) -> str:
    return hashlib.sha256(repr(value).encode()).hexdigest()


GAVE = {
    1: (
        "c94e5d4bc575bfc812544ffd8edf2ccd0a6c2dc2001c5f8e14edf700cf28db4a",
        "f271071c290ec79f9c627d3d1f37bfe30590bac187daaf77e8fd283471e17529",
        "b43925eba251780cce798606c093925fd02661fcccb20ebc4e85e21c99fe0f11",
    ),
    2: (
        "c94e5d4bc575bfc812544ffd8edf2ccd0a6c2dc2001c5f8e14edf700cf28db4a",
        "f271071c290ec79f9c627d3d1f37bfe30590bac187daaf77e8fd283471e17529",
        "f7280dcc1e05b0ff6b1e0257e93c6c8d05d8c79216b4879305a9041825e20fa2",
    ),
}
"""By version of the protocol: outcomes, rows, digest."""


@pytest.mark.parametrize("protocol", GAVE)
def test_a_log_of_the_first_release_gives_what_it_gave_there(tmp_path: Path, protocol: int) -> None:
    assert replay(tmp_path, protocol) == GAVE[protocol]


if __name__ == "__main__":
    for spoken in (1, 2):
        with tempfile.TemporaryDirectory() as made:
            print(f"    {spoken}: {replay(Path(made), spoken)},")
