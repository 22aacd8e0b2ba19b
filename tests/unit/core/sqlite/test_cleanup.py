"""Which transactions a full disk still admits."""

from __future__ import annotations

import pytest

from django_raftsqlite.core.sqlite.cleanup import Cleanup, cleanup_in
from django_raftsqlite.core.sqlite.entry import Item, LoggedTransaction, RequestId, Statement
from django_raftsqlite.core.sqlite.replay.parts import PART_BYTES, encode_pieces
from django_raftsqlite.management.verbs import once
from django_raftsqlite.storage import store

TASKS = 'UPDATE "django_tasks_database_dbtaskresult" SET '


def judge(*statements, value=b""):
    request = RequestId(bytes(16), 1)
    transaction = LoggedTransaction(request, 1, [Statement(sql, (value,), 0, 0) for sql in statements])
    return cleanup_in(Item(*encode_pieces(transaction, limit=2**30).named(request, 1)))


@pytest.mark.parametrize(
    ("statements", "expected"),
    [
        (["DELETE FROM a", "drop table b"], Cleanup.ONLY),
        (["SAVEPOINT s", "WITH old AS (SELECT 1) DELETE FROM a", "RELEASE s"], Cleanup.ONLY),
        ([store._DELETE], Cleanup.ONLY),
        ([store._KILL], Cleanup.ONLY),
        ([f"INSERT OR REPLACE INTO {once.TABLE} VALUES (?)"], Cleanup.ONLY),
        ([TASKS + '"traceback" = ?, "return_value" = NULL, "finished_at" = ? WHERE id = ?'], Cleanup.ONLY),
        (["INSERT INTO django_admin_log VALUES (?)", "UPDATE b SET a = NULL", "DELETE FROM a"], Cleanup.PARTLY),
        ([TASKS + '"status" = ?, "started_at" = ?, "last_attempted_at" = ?, "worker_ids" = ?'], Cleanup.NONE),
        ([store._GROW, store._ADD_CHUNK, store._DELETE, store._FINISH], Cleanup.NONE),
        (["INSERT INTO a VALUES ('DELETE')"], Cleanup.NONE),
        (["VACUUM"], Cleanup.NONE),
    ],
)
def test_a_transaction_is_judged_as_a_whole(statements, expected):
    assert judge(*statements) is expected


def test_a_transaction_in_parts_is_no_cleanup():
    assert judge("DELETE FROM a WHERE b = ?", value=bytes(PART_BYTES)) is Cleanup.NONE
