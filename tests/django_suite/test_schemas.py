"""The smaller form of `make schemas`."""

from __future__ import annotations

import sys

from .schemas import CONTRIB, migrate_both


def test_contribs_migrations_leave_the_same_schema_with_a_quarter_of_the_rebuilds() -> None:
    ours, theirs = migrate_both(sys.executable, CONTRIB)
    assert ours["tables"] == theirs["tables"]
    assert 4 * ours["rebuilds"] <= theirs["rebuilds"] > 0
