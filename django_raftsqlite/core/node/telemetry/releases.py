"""The release of the project that ``deploy.sh`` has installed on a machine, and the comparison between members."""

from __future__ import annotations

import os
from pathlib import Path

from ..status_types import NodeStatus, ReleaseStatus

RELEASE_FILE = "RAFT_RELEASE_FILE"
"""The environment variable that names the file with this machine's release.

The release is not stored in the database, because a restore would bring an old release back.
"""


def installed_release() -> ReleaseStatus | None:
    """Return this machine's release, or None if it has no readable release file."""
    try:
        number, digest, finished = Path(os.environ[RELEASE_FILE]).read_text().split()
        return {"number": int(number), "id": digest, "finished": finished}
    except (KeyError, OSError, ValueError):
        return None


def is_outdated(release: ReleaseStatus | None, status: NodeStatus) -> bool:
    """Return whether a later deploy has given other code to the reachable members."""
    known = [found for each in status["members"] if each["reachable"] and (found := each.get("release"))]
    newest = max((each["number"] for each in known), default=0)
    current = {each["finished"] for each in known if each["number"] == newest}
    return release is not None and release["number"] < newest and release["id"] not in current
