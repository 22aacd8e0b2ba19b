"""A node of a chosen release, in a separate process: ``python release.py NAME ADDRESS PEERS SECRET``.

The script uses only the API of the first release, so that any release can be put on the Python path. Each input line
is a JSON list of an SQL text and the parameters. The reply is one line: ``["rows", [...]]`` or ``["error", class,
text]``. An empty line stops the node cleanly.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path


def main(name: str, address: str, peers: str, secret: str) -> None:
    """Host the node until the input ends."""
    from django_raftsqlite import dbapi
    from django_raftsqlite.core.node.api import NodeConfig

    config = NodeConfig(name=Path(name), address=address, peers=tuple(peers.split()), secret=secret, timeout=20.0)
    connection = dbapi.connect(config)
    print("ready", flush=True)
    for line in iter(sys.stdin.readline, ""):
        if not line.strip():
            break
        try:
            answer = ["rows", connection.execute(*json.loads(line)).fetchall()]
        except dbapi.Error as error:
            answer = ["error", type(error).__name__, str(error)]
        print(json.dumps(answer, default=bytes.hex), flush=True)
    connection.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
