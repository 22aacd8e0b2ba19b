"""Processes that run the tasks of a queue beside the nodes of a cluster."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

from tests.support.sites import Site

from .cluster import ROOT, ClusterNode

SOAK = "RAFTSQLITE_SOAK_SECONDS" in os.environ
DEADLINE = 900.0 if SOAK else 60.0


def queue_site(node: ClusterNode, settings: str = "jobs_settings", **options: bool) -> Site:
    """Return the test project on a node's machine, with the queue in its settings."""
    return node.site(f"tests.process.{settings}", ROOT, options=options, deadline=DEADLINE)


def numbers(place: Path) -> Sequence[int]:
    return [int(line) for line in place.read_text().splitlines()] if place.exists() else []
