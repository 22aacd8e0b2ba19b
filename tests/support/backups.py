"""For tests of backups: a manifest, and ``manage.py raft`` on a node in this process."""

from __future__ import annotations

import io
from unittest.mock import patch

from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.management.commands import raft
from django_raftsqlite.ops.backups.manifest import Manifest

MANIFEST = Manifest(
    file="default-20261120T140300Z-7-aaaa.sqlite3",
    alias="default",
    time="2026-11-20T14:03:00+00:00",
    index=7,
    term=1,
    lineage="00" * 16,
    version=3,
    digest="11" * 32,
    archive=None,
    size=4,
    sha256="88d4266fd4e6338d13b845fcf289579d209c897823b9217da3e161936f031589",  # of b"abcd"
    database_size=4,
    database_sha256="88d4266fd4e6338d13b845fcf289579d209c897823b9217da3e161936f031589",
    compression=None,
    node="localhost",
    package="0",
    sqlite="3",
)


def command(config: NodeConfig, *arguments: str) -> str:
    """Run a sub-command; what it printed."""
    out = io.StringIO()
    options = raft.Command().create_parser("manage.py", "raft").parse_args(arguments)
    with patch("django_raftsqlite.management.context.Context.config", config):
        raft.Command(stdout=out, no_color=True).handle(**vars(options))
    return out.getvalue()
