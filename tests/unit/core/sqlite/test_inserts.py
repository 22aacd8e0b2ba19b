"""An INSERT of one row has the same digest with and without a session."""

from __future__ import annotations

from collections.abc import Callable
from unittest import mock

import pytest

from django_raftsqlite.core.common.protocols import NEWEST

from .replay import Replica, use_protocol

INSERT = 'INSERT INTO "t" ("id", "a") VALUES (?, ?) RETURNING "t"."id"'
VALUES = [None, 0, -1, 2**63 - 1, 1.0, -0.0, 1e999, "", "12", "é\0😀", b"", b"\x80", "twice", "twice"]
SIZES = [127, 128, 16_383, 16_384, 70_000]
ROWS = [*((None, value) for value in [*VALUES, *("x" * size for size in SIZES)]), (1, 1), (-(2**63), 2), ("no", 3)]
SHORT = [
    *(
        f"CREATE TABLE t(id INTEGER PRIMARY KEY, a {kind})"
        for kind in ("", "TEXT", "REAL", "NUMERIC", "NOT NULL UNIQUE")
    ),
    "CREATE TABLE t(a, b DEFAULT (random()), id integer NOT NULL PRIMARY KEY AUTOINCREMENT)",
    "CREATE TABLE t(id INTEGER PRIMARY KEY, a REFERENCES t DEFERRABLE INITIALLY DEFERRED)",
]
OTHERS = [
    "CREATE TABLE t(id INTEGER PRIMARY KEY, a UNIQUE on conflict replace)",
    "CREATE TABLE t(id INTEGER PRIMARY KEY, a, b AS (length(a)))",
    "CREATE TABLE t(id INTEGER PRIMARY KEY, a, b DEFAULT (CAST(x'80' AS TEXT)))",
    "CREATE TABLE t(id INTEGER PRIMARY KEY DESC, a)",
    "CREATE TABLE t(id INTEGER PRIMARY KEY, a) WITHOUT ROWID",
    "CREATE TABLE t(id, a)",
    "CREATE TABLE T(id INTEGER PRIMARY KEY, a)",
    "CREATE VIRTUAL TABLE t USING fts5(id, a)",
]
LATER = [
    "ALTER TABLE t ADD COLUMN c DEFAULT 7",
    (INSERT, (100, None)),
    (INSERT, (2**63 - 1, None)),
    (INSERT, (None, None)),
    "CREATE TRIGGER more AFTER INSERT ON T BEGIN INSERT INTO other VALUES (1); END",
    (INSERT, (101, None)),
]


@pytest.mark.slow
@pytest.mark.parametrize("table", [*SHORT, *OTHERS])
def test_outcomes_and_digests_are_those_of_a_session(make_replica: Callable[..., Replica], table: str) -> None:
    short, general = (make_replica(table, "CREATE TABLE other(x)") for _ in range(2))
    short.apply(use_protocol(NEWEST))
    general.apply(use_protocol(NEWEST))
    general.machine._runner._one_row = lambda *_: None
    recorder = short.machine._runner._recorder
    with mock.patch.object(recorder, "start", wraps=recorder.start) as sessions:
        for spoken in [*((INSERT, row) for row in ROWS), *LATER]:
            assert short.run(spoken) == general.run(spoken)
            assert short.machine.digest == general.machine.digest, spoken
    assert (sessions.call_count < len(ROWS) / 2) == (table in SHORT)
