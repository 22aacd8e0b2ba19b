"""Processes that run the tasks of a queue beside the nodes of a cluster."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from pathlib import Path

from tests.support.printing import Printing

from .cluster import ROOT, ClusterNode, node_environment

SOAK = "RAFTSQLITE_SOAK_SECONDS" in os.environ
DEADLINE = 900.0 if SOAK else 60.0


class Processes:
    """Processes of the nodes' machines, with the queue in their settings."""

    def __init__(self, settings: str = "jobs_settings", **options: bool) -> None:
        self._variables = {"DJANGO_SETTINGS_MODULE": f"tests.process.{settings}"}
        self._options = options
        self._started: list[Printing] = []

    def start(self, node: ClusterNode, *command: str) -> Printing:
        process = Printing(
            [sys.executable, "-m", *command],
            folder=ROOT,
            environment=node_environment(
                {**node.settings, "OPTIONS": node.settings["OPTIONS"] | self._options}, self._variables
            ),
            deadline=DEADLINE,
            own_session=True,
        )
        self._started.append(process)
        return process

    def run(self, node: ClusterNode, *command: str) -> None:
        """Run it to its end, without an error."""
        process = self.start(node, *command)
        assert process.wait() == 0, "\n".join(process.lines)

    def close(self) -> None:
        for process in self._started:
            process.close()


def numbers(place: Path) -> Sequence[int]:
    return [int(line) for line in place.read_text().splitlines()] if place.exists() else []
