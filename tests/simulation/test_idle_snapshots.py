"""A member catches up although the others have truncated their whole logs, and nothing is written any more."""

from __future__ import annotations

import re

import pytest

from django_raftsqlite.raft import driver
from django_raftsqlite.raft.net.history import marks

from .aftermath import Aftermath
from .scripted import scripted


@pytest.mark.parametrize("older_peers", [False, True])
def test_a_member_that_returns_after_snapshots_of_an_idle_cluster_gets_a_copy(older_peers, monkeypatch):
    if older_peers:  # they name no term for the first entry of the log
        monkeypatch.setattr(driver, "marks", lambda log: re.sub(r" \d+\.\d+(?= |$)", "", marks(log)))
    with scripted() as cluster:
        Aftermath(cluster).return_after_snapshots()
        assert cluster.checks.snapshots == 1
