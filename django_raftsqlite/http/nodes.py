"""The status of the node and its cluster, in rqlite's format."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from typing import Any

import apsw

from ..backend.gateway import Gateway, NodeStatus
from ..core.common.clock import monotonic
from ..core.exceptions import Error
from ..core.version import __version__
from ..status import Demands, obstacles, votes

VERSION = f"v10.0.0+django-raftsqlite.{__version__}"
"""The version that is reported in place of rqlite's. Clients look at its first number."""


STARTED = monotonic()


def members_of(status: NodeStatus, url: str, urls: Mapping[str, str]) -> list[dict[str, Any]]:
    """Return the members as `/nodes` lists them.

    ``url`` is where the client reached this node, which stands in for the members that are missing from ``urls``.
    """
    return [
        {
            "id": member["address"],
            "api_addr": urls.get(member["address"], url),
            "addr": member["address"],
            "version": VERSION,
            "voter": votes(member),
            "reachable": bool(member["reachable"]),
            "leader": member["address"] == status["leader"],
            "time": (trip := member.get("round_trip") or 0.0),
            "time_s": f"{trip * 1e6:.0f}µs",
        }
        for member in sorted(status["members"], key=lambda member: member["address"])
    ]


def status_of(status: NodeStatus, url: str, members: list[Any], *, sequence: int) -> dict[str, Any]:
    """Return the answer to `/status`, with those parts of rqlite's answer that clients read."""
    applied = status["applied_index"]
    leader = status["leader"] or ""
    state = {"leader": "Leader", "candidate": "Candidate"}.get(status["role"], "Follower")
    return {
        "build": {"version": VERSION},
        "os": {"pid": os.getpid()},
        "node": {"uptime": f"{monotonic() - STARTED:.0f}s"},
        "runtime": {"version": sys.version.split()[0]},
        "http": {
            "bind_addr": url.partition("://")[2],
            "auth": "enabled",
            "queue": {"_default": {"sequence_number": sequence}},
        },
        "store": {
            "open": status["role"] != "failed",
            "ready": bool(status["ready"]),
            "node_id": status["node"],
            "addr": status["node"],
            "leader": {"node_id": leader, "addr": leader},
            "nodes": [
                {key: member[key] for key in ("id", "addr", "api_addr")}
                | {"suffrage": "Voter" if member["voter"] else "Nonvoter"}
                for member in members
            ],
            "fsm_index": applied,
            "db_applied_index": applied,
            "raft": {
                "state": state,
                "voter": status["role"] not in {"learner", "newcomer"},
                "term": status["term"],
                "commit_index": status["commit_index"],
                "applied_index": applied,
                "last_log_index": status["commit_index"],
            },
            "sqlite3": {"path": str(status["name"]), "version": apsw.sqlite_lib_version()},
        },
    }


def readiness(node: Gateway, query: Mapping[str, str], timeout: float) -> tuple[bool, str]:
    """Return whether the node is ready, and the lines that `/readyz` answers."""
    text = "[+]node ok"
    if "noleader" in query:
        return True, text
    status = node.status()
    found = obstacles(status, Demands(leader=True))
    if not status["leader"]:
        return False, f"{text}\n[+]leader does not exist"
    if "no leader" in found:
        return False, f"{text}\n[+]leader not contactable: {status['leader']}"
    text += "\n[+]leader ok"
    if found:
        return False, f"{text}\n[+]store not ready"
    text += "\n[+]store ok"
    if "sync" in query:
        try:
            node.read_barrier(timeout=timeout)
        except Error:
            return False, f"{text}\n[+]sync not done in time"
        text += "\n[+]sync ok"
    return True, f"{text}\n[+]db ok"
