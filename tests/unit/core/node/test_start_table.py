"""The table of a node's start, over all combinations of its states."""

from contextlib import nullcontext
from itertools import product
from pathlib import Path

import pytest

from django_raftsqlite.backend.configuration.following import FirstGroup
from django_raftsqlite.core.exceptions import OperationalError
from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.start.gate import check_before_folder
from django_raftsqlite.core.node.start.refusals import explain
from django_raftsqlite.core.node.start.table import (
    ROWS,
    Caller,
    Course,
    File,
    Log,
    Obstacle,
    Settings,
    Situation,
    decide,
)
from django_raftsqlite.core.node.telemetry.releases import RELEASE_FILE

ALL = [Situation(*states) for states in product(Log, File, Settings, Caller)]
STARTS = [each for each in ALL if isinstance(decide(each), Course)]
NAMES_OTHERS = {Settings.FOUNDERS, Settings.JOIN, Settings.FOLLOWS_FOUNDERS, Settings.FOLLOWS_OTHER}


def test_one_row_decides_each_situation_or_else_it_is_refused():
    for situation in ALL:
        listed = [row.decision for row in ROWS if row.covers(situation)]
        assert (listed or [Obstacle.UNLISTED]) == [decide(situation)], situation
    assert {decide(each) for each in ALL} == {*Course, *Obstacle}


def test_a_node_that_was_always_alone_serves_neither_beside_named_nodes_nor_once_it_is_dialled():
    for situation in STARTS:
        if situation.log is Log.ALONE:
            assert situation.peers is Caller.SILENT, situation
            assert situation.settings not in NAMES_OTHERS or decide(situation) is Course.AWAIT_PEERS, situation


def test_only_a_node_without_other_members_trusts_a_file_that_its_log_did_not_make():
    for situation in STARTS:
        if decide(situation) in {Course.ACCEPT, Course.ADOPT, Course.ADOPT_COPY} or situation.file is File.PLAIN:
            assert situation.log in {Log.EMPTY, Log.ALONE, Log.LAST}, situation
        if situation.file in {File.CHANGED, File.GONE, File.DAMAGED, File.COPY}:
            assert decide(situation) is not Course.RUN, situation


def test_a_node_that_is_not_listed_and_has_only_a_certificate_stops_no_member_of_several():
    for log, settings in product([Log.LAST, Log.GROWN, Log.MEMBER], Settings):
        assert decide(Situation(log, File.KEPT, settings, Caller.CERTIFICATE)) is Course.RUN


@pytest.mark.parametrize("settings", Settings)
def test_a_new_project_starts_with_any_settings(settings):
    assert decide(Situation(Log.EMPTY, File.KEPT, settings)) is Course.RUN


@pytest.mark.parametrize("refusal", Obstacle)
def test_a_refusal_names_the_place_and_what_to_type(refusal):
    config = NodeConfig(Path("/data/db.sqlite3"), "a:1", ("a:1",))
    text = explain(refusal, ALL[0], config, None, "b:1")
    assert "/data" in text
    assert any(
        command in text for command in ("manage.py raft ", "mkdir aside && mv db.sqlite3* aside", "rm -r", "sh ")
    )


def test_the_advice_works_after_another_database_was_moved_aside(tmp_path):
    (tmp_path / "aside").mkdir()
    text = explain(Obstacle.OWN_CLUSTER, ALL[0], NodeConfig(tmp_path / "db.sqlite3", "a:1", ("a:1",)), None)
    assert "mkdir aside2 && mv db.sqlite3* aside2" in text


@pytest.mark.parametrize(
    ("deploys", "has_folder", "join", "is_refused"),
    [(1, False, (), True), (0, False, (), False), (1, True, (), False), (1, False, ("b:1",), False)],
)
def test_a_deployed_machine_founds_no_site_on_a_missing_disk(
    tmp_path, monkeypatch, deploys, has_folder, join, is_refused
):
    (tmp_path / "release").write_text(f"{deploys} abc abc\n")
    monkeypatch.setenv(RELEASE_FILE, str(tmp_path / "release"))
    config = NodeConfig(tmp_path / "db.sqlite3", "a:1", () if join else ("a:1",), secret="s" * 16, join=join)
    if has_folder:
        config.folder.mkdir()
    with pytest.raises(OperationalError, match="Mount the disk") if is_refused else nullcontext():
        check_before_folder(config)


def test_no_other_database_hides_a_missing_disk(tmp_path, monkeypatch):
    (tmp_path / "release").write_text("1 abc abc\n")
    monkeypatch.setenv(RELEASE_FILE, str(tmp_path / "release"))
    first = NodeConfig(tmp_path / "db.sqlite3", "a:1", ("a:1",), secret="s" * 16)
    follows = FirstGroup("default", 100, first)
    follower = NodeConfig(tmp_path / "cache.sqlite3", "a:101", (), secret="s" * 16, discovery=follows)
    (tmp_path / "other.sqlite3.raft").mkdir()
    for config in (first, follower):
        with pytest.raises(OperationalError, match=r"db\.sqlite3 is missing"):
            check_before_folder(config)
    first.folder.mkdir()
    check_before_folder(follower)  # which a later deploy has added


def as_markdown(row):
    def cell(states, kind):
        if len(states) == len(kind):
            return "any"
        if len(states) > len(kind) - 3 and len(states) > 2:
            return "not " + ", ".join(each.name for each in kind if each not in states)
        return ", ".join(each.name for each in states)

    decision = ("refuse: " if isinstance(row.decision, Obstacle) else "") + row.decision.name
    cells = [*map(cell, row[:4], (Log, File, Settings, Caller)), decision]
    return f"| {' | '.join(cells)} |".lower().replace("_", " ")


def test_the_design_has_the_same_rows():
    page = Path(__file__).parents[4] / "docs/design/start.md"
    assert "\n".join(map(as_markdown, ROWS)) + "\n\n" in page.read_text(encoding="utf-8")
