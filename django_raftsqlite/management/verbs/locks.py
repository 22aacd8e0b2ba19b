"""``manage.py raft locks`` lists the cluster's locks."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence

from ...core.common.wording import UNKNOWN, seconds
from ...core.node.status_types import LockStatus
from ..arguments import Verbs, add_database, add_format
from ..context import Context
from ..text import table


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser("locks", help="list the cluster's locks, with their holders and waiters")
    add_format(parser)
    add_database(parser)


def run(context: Context) -> None:
    with context.attach() as node:
        node.read_barrier(timeout=node.config.timeout)
        locks = node.status()["locks"]
    context.write(json.dumps(locks, indent=2) if context.options["format"] == "json" else "\n".join(_lines(locks)))


def _lines(locks: Sequence[LockStatus]) -> Iterable[str]:
    if not locks:
        return ["no lock is held"]
    rows = [("lock", "held by", "token", "lease left", "waiting")]
    rows += [
        (
            each["name"],
            each["holder"] or UNKNOWN,
            str(each["token"] or UNKNOWN),
            UNKNOWN if each["seconds"] is None else seconds(each["seconds"]),
            "; ".join(each["waiting"]),
        )
        for each in locks
    ]
    return table(rows)
