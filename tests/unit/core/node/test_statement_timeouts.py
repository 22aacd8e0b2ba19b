"""When a statement on the speculative connection has had its time."""

from __future__ import annotations

import pytest

from django_raftsqlite.core.node.api import UNLIMITED, LockTimeouts
from django_raftsqlite.core.node.apply.overtime import Running
from django_raftsqlite.core.node.cluster.lease import WriteLockRequest
from tests.support.clocks import set_time

BLOCK, TRIED = LockTimeouts(5.0), LockTimeouts(5.0, 65.0, autocommit=True)
SELECT, UPDATE = "SELECT count(*) FROM a, b, c", "UPDATE t SET x = 1"


@pytest.mark.parametrize(
    ("sql", "timeouts", "seconds", "wanted", "why"),
    [
        (SELECT, BLOCK, 4, True, None),
        (SELECT, BLOCK, 6, True, 'OPTIONS["timeout"] while other writers were waiting'),
        (SELECT, BLOCK, 6000, False, None),
        (SELECT, UNLIMITED, 6000, True, None),
        ("UPDATE t SET x = 1 WHERE y regexp ?", BLOCK, 6, True, "other writers"),
        ("UPDATE t SET x = 1 FROM a, b, c", BLOCK, 6, True, "other writers"),
        (UPDATE, BLOCK, 6000, True, None),
        (UPDATE, TRIED, 6, True, "other writers"),
        (UPDATE, TRIED, 60, False, None),
        (UPDATE, TRIED, 66, False, 'OPTIONS["apply_timeout"]'),
    ],
)
def test_a_statement_that_may_never_end_has_a_limit(
    sql: str, timeouts: LockTimeouts, seconds: float, wanted: bool, why: str | None
) -> None:
    """While others wait; and one in autocommit, which was not plain, in any case."""
    set_time(Running, monotonic=lambda: 100.0)
    running = Running(sql, meant=False)
    set_time(Running, monotonic=lambda: 100.0 + seconds)
    found = running.overtime(WriteLockRequest("a", "b", timeouts=timeouts), wanted=wanted)
    assert found is None if why is None else why in (found or "")


def test_a_table_may_be_rebuilt_for_as_long_as_it_takes_but_not_for_a_process_that_is_gone() -> None:
    """Whoever waits."""
    set_time(Running, monotonic=lambda: 100.0)
    running = Running("INSERT INTO new SELECT * FROM old", meant=True)
    set_time(Running, monotonic=lambda: 1000.0)
    assert running.overtime(WriteLockRequest("a", "b", timeouts=BLOCK), wanted=True) is None
    gone = WriteLockRequest("a", "b", timeouts=BLOCK, gone=lambda: True)
    assert running.overtime(gone, wanted=False) == "the process that ran it has ended"
