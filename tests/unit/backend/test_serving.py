"""Which nodes a process opens because it serves, without having been asked for anything."""

from __future__ import annotations

import threading
from pathlib import Path
from typing import Any

import pytest
from django.core import mail
from django.db import connections

from django_raftsqlite.backend.configuration import TEST
from django_raftsqlite.backend.web import serving
from django_raftsqlite.core.exceptions import OperationalError
from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.registry import close_node

GROUP = {"peers": ["127.0.0.1:7101", "127.0.0.1:7102"], "node": "127.0.0.1:7101", "secret": "0123456789abcdef"}


@pytest.fixture(autouse=True)
def _no_outbox(monkeypatch: pytest.MonkeyPatch) -> None:
    """A TestCase that ran in this process before has left one, by which Django's test environment is known."""
    monkeypatch.delattr(mail, "outbox", raising=False)


@pytest.fixture
def name(tmp_path: Path) -> Any:
    """The file of a node that may be opened."""
    yield tmp_path / "db.sqlite3"
    close_node(tmp_path / "db.sqlite3")


def opened(monkeypatch: pytest.MonkeyPatch, name: Path, options: dict[str, Any]) -> list[Path]:
    settings = {**connections.settings["default"], "NAME": str(name), "OPTIONS": options, TEST: False}
    monkeypatch.setattr(connections, "settings", {"default": settings})
    return [node.config.name for node in serving.awaited_nodes()]


@pytest.mark.parametrize("options", [GROUP, {**GROUP, "peers": [GROUP["node"]]}], ids=["wait for", "may join"])
def test_a_server_opens_the_nodes_that_other_machines_need(
    monkeypatch: pytest.MonkeyPatch, name: Path, options: dict[str, Any]
) -> None:
    assert opened(monkeypatch, name, options) == [name]


@pytest.mark.parametrize("options", [{}, {**GROUP, "host": False}, {**GROUP, "node": "127.0.0.1:1"}, {"typo": 1}])
def test_it_leaves_others_and_wrong_settings_to_the_first_query(
    monkeypatch: pytest.MonkeyPatch, name: Path, options: dict[str, Any]
) -> None:
    assert opened(monkeypatch, name, options) == []


def test_tests_open_no_node_of_the_site(monkeypatch: pytest.MonkeyPatch, name: Path) -> None:
    monkeypatch.setattr(mail, "outbox", [], raising=False)
    assert opened(monkeypatch, name, GROUP) == []


class Barred:
    """A node that can be opened when the third one tries."""

    config = NodeConfig(Path("db.sqlite3"), "127.0.0.1:7101", ())
    closed = False

    def __init__(self) -> None:
        self.tries = 0
        self.opened = threading.Event()

    def backend(self) -> None:
        self.tries += 1
        if self.tries < 3:
            raise OperationalError("the name of this machine is not known yet")
        self.opened.set()


def test_a_node_that_cannot_be_opened_yet_is_tried_again(monkeypatch: pytest.MonkeyPatch) -> None:
    node = Barred()
    monkeypatch.setattr(serving, "DELAY_SECONDS", 0.01)
    monkeypatch.setattr(serving, "awaited_nodes", lambda: [node])
    opening = serving.Opening()
    opening.begin()
    assert node.opened.wait(10)


def test_uwsgis_master_leaves_the_nodes_to_its_workers_however_late_it_forks(monkeypatch: pytest.MonkeyPatch) -> None:
    node = Barred()
    monkeypatch.setattr(serving, "DELAY_SECONDS", 0.01)
    monkeypatch.setattr(serving, "awaited_nodes", lambda: [node])
    monkeypatch.setattr(serving, "_only_forks", lambda: True)
    opening = serving.Opening()
    opening.begin()
    opening._thread.join(10)
    assert not node.tries
    opening.before_fork()
    monkeypatch.setattr(serving, "_only_forks", lambda: False)
    opening.in_child()
    assert node.opened.wait(10)
