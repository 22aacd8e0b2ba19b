"""When a machine's release keeps ``raft serve`` from running its children."""

from __future__ import annotations

import pytest

from django_raftsqlite.core.node.telemetry.releases import RELEASE_FILE
from django_raftsqlite.management.serve import served


@pytest.fixture
def obstacle(tmp_path, monkeypatch):
    """A function that asks one check, given the text of this machine's release and of those that it hears.

    "2 b" is the finished second deploy of b, and "2 b a" a machine that has got b since the second deploy of a.
    """
    monkeypatch.setenv(RELEASE_FILE, str(tmp_path / "release"))
    check = served.ReleaseCheck()

    def ask(own, *others):
        (tmp_path / "release").write_text(own + own[1:])
        releases = [
            {"number": int(each[0]), "id": each[2], "finished": each[-1]} if each else None for each in others
        ]
        members = [{"reachable": True, "heard": 0.1, "release": each} for each in releases]
        status = {"leader": "other" if others else None, "ready": bool(others), "members": members}
        monkeypatch.setattr(served, "node_status", lambda _alias: status)
        return check.obstacle()

    return ask


@pytest.mark.parametrize(
    "releases",
    [("1 a", "1 b a"), ("1 a", "2 a"), ("1 a", "2 b a", "1 a"), ("2 b", "1 a"), ("", "2 b"), ("1 a", "")],
)
def test_a_machine_serves_unless_a_later_deploy_has_brought_other_code(obstacle, releases):
    assert obstacle(*releases) is None


def test_a_machine_that_missed_a_deploy_serves_nothing_until_it_has_the_release(obstacle):
    assert obstacle("1 a") == served.STARTING
    assert "missed a deploy" in obstacle("1 a", "2 b")
    assert "missed a deploy" in obstacle("1 a"), "losing the connection changes nothing"
    assert "missed a deploy" in obstacle("1 a", "2 c b"), "nor does an unfinished deploy on the others"
    assert obstacle("2 b", "2 b") is None


def test_a_machine_that_hears_no_member_serves_after_a_while(obstacle, monkeypatch):
    later = served.monotonic() + served.START_SECONDS
    monkeypatch.setattr(served, "monotonic", lambda: later)
    assert obstacle("1 a") is None
