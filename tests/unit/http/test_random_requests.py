"""Whatever a client sends, it gets an answer that is about what it sent."""

from __future__ import annotations

import json
import random
from typing import Any

import pytest

from tests.support.http_client import Client
from tests.support.seeds import choose_seed

WORDS = """
    SELECT INSERT INTO VALUES UPDATE SET DELETE FROM t v f x id at ok b a WHERE = ( ) ( ) , , ; * ? :n ?1 'é' '' "x"
    [t] 9e999 x'00ff' x'f' NULL ORDER BY LIMIT 3 CREATE TABLE INDEX TRIGGER BEGIN END ON AFTER DROP ALTER ADD RENAME
    TO u PRAGMA table_info foreign_keys EXPLAIN WITH RECURSIVE c AS RETURNING sqlite_master main . temp count hex
    REINDEX ANALYZE VACUUM -- /* */ || MATCH regexp random changes raftsqlite_time _raftsqlite_state \x00 \ud800
""".split()  # noqa: SIM905
TEXTS = [
    "SELECT * FROM t",
    "INSERT INTO t(x, at, ok, b) VALUES(?, ?, ?, ?)",
    "INSERT INTO t(x) VALUES(:n) RETURNING *",
    "INSERT INTO f VALUES(?)",
    "SELECT * FROM f WHERE f MATCH ?",
    "UPDATE t SET at = ?",
    "SELECT 'a' REGEXP ?, last_insert_rowid(), changes()",
    "INSERT INTO t(x) SELECT random()",
    "SELECT name FROM sqlite_master",
]
VALUES: list[Any] = [
    None,
    True,
    0,
    2**63 - 1,
    2**63,
    1.5,
    "",
    "é",
    "x'00'",
    "x'0'",
    "\0",
    "\ud800",
    [1, 2],
    [256],
    {},
]
VALUES += [{"n": 1}, {"n": [1]}, "2004-02-14 07:15:00", -5, 10**15, "9999-99-99"]
PARAMETERS = """
    transaction pretty timings associative blob_array qualify_columns queue wait level=none level=x level=auto
    freshness=1s freshness= freshness_strict timeout=1s timeout=x db_timeout=1ms raft_index q %ff=%fe
""".split()  # noqa: SIM905


def text(chance: random.Random) -> str:
    words = [chance.choice(WORDS) for _ in range(chance.randint(1, 8))]
    return chance.choice([chance.choice(TEXTS), " ".join(words), f"{chance.choice(TEXTS)} {words[0]}"])


@pytest.mark.slow
def test_no_request_ends_in_an_internal_error(client: Client) -> None:
    seed = choose_seed()
    chance = random.Random(seed)
    client.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, x, at datetime, ok boolean, b blob)")
    client.execute("CREATE VIEW v AS SELECT * FROM t", "CREATE VIRTUAL TABLE f USING fts5(a)")
    for _ in range(400):
        asked = [
            [text(chance), *chance.choices(VALUES, k=chance.randint(0, 4))] if chance.random() < 0.6 else text(chance)
            for _ in range(chance.randint(1, 4))
        ]
        body = json.dumps(asked).encode()
        path = chance.choice(["execute", "query", "request", "request", "load"])
        query = "&".join(chance.sample(PARAMETERS, chance.randint(0, 3)))
        headers = {"Idempotency_Key": f"random {chance.randrange(5)}"} if chance.random() < 0.1 else {}
        answer = client.ask("POST", f"/db/{path}?{query}", body, **headers)
        said = f"RAFTSQLITE_SEED={seed}: {path}?{query} {headers} {body!r}: {answer}"
        assert answer.status in {200, 400, 408, 422}, said
        assert b"in the node's log" not in answer.body, said
        if answer.status == 200:
            json.loads(answer.body)
