"""Hosts nodes of one group until its standard input ends: ``[[name, address, peers], ...]`` is its first line."""

from __future__ import annotations

import json
import sys
from pathlib import Path

from django_raftsqlite.backend.configuration.sql import register_django_functions
from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.process import ProcessNode
from raftsuite.groups import SECRET


def main() -> None:
    nodes = [
        ProcessNode(
            NodeConfig(
                name=Path(name),
                address=address,
                peers=tuple(peers),
                secret=SECRET if len(peers) > 1 else None,
                lease_timeout=None,
                durable=False,
                registrars=(register_django_functions,),
            )
        )
        for name, address, peers in json.loads(sys.stdin.readline())
    ]
    try:
        for node in nodes:
            node.backend()
        print("ready", flush=True)
        sys.stdin.read()
    finally:
        for node in nodes:
            node.close()


if __name__ == "__main__":
    main()
