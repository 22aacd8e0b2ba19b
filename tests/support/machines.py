"""Nodes in this process that claim to run on machines with different builds of SQLite or Python."""

from __future__ import annotations

import logging
from pathlib import Path

import pytest

from django_raftsqlite.core.node import host

from .nodes import InProcessNodes, eventually, read, write

DEADLINE = 60.0


class Machines:
    """Three nodes, each started on a machine that tells ``other`` than this one does."""

    def __init__(self, folder: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> None:
        self.other: dict[str, str] = {}
        self.cluster = InProcessNodes(folder, 3, durable=False)
        self._caplog = caplog
        told = host.handshake_facts
        monkeypatch.setattr(host, "handshake_facts", lambda registrars: {**told(registrars), **self.other})

    def start(self) -> None:
        self.cluster.start()
        self.cluster.leader()
        write(self.cluster.nodes[0], "CREATE TABLE t(a)")
        self.cluster.settle()
        for node in self.cluster.nodes:  # a read waits until the leader has confirmed that a new node has caught up
            assert read(node, "SELECT count(*) FROM t") == [(0,)]

    def move(self, number: int, **other: str) -> None:
        """Start a node again, on another machine."""
        self.cluster.nodes[number].close()
        self.other = {name.replace("_", " "): value for name, value in other.items()}
        self.cluster.restart(number)

    def reaches(self, number: int) -> set[int]:
        """With which nodes, itself included, a node has a session."""
        members = self.cluster.nodes[number].status()["members"]
        return {self.cluster.peers.index(member["address"]) for member in members if member["reachable"]}

    def meet(self, *expected: set[int]) -> None:
        """Wait until each node reaches those that are expected of it."""
        eventually(lambda: [self.reaches(number) for number in range(3)] == list(expected), f"{expected}", DEADLINE)

    def lines(self, beginning: str, text: str, *, least: int = logging.WARNING) -> set[str]:
        """The lines of the logs that say that."""
        records = [record for record in self._caplog.records if record.levelno >= least]
        told = {record.getMessage() for record in records}
        return {line for line in told if line.startswith(beginning) and text in line}

    def said(self, beginning: str, text: str) -> None:
        """Wait for a line of a log."""
        eventually(lambda: self.lines(beginning, text), f"{beginning!r} with {text!r} is in a log", DEADLINE)
