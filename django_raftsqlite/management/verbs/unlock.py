"""``manage.py raft unlock`` takes a lock away from its holder."""

from __future__ import annotations

from django.core.management.base import CommandError

from ...core.node.registry import open_node
from ...core.sqlite.replay.locks import LockAction, LockRequest
from ..arguments import Verbs, add_database
from ..context import Context, command_errors


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser(
        "unlock",
        help="take a lock away from its holder, whose further writes under it are refused; exit status 1 if the lock "
        "is free",
    )
    parser.add_argument("name", metavar="NAME", help="as `raft locks` shows it")
    parser.add_argument("--yes", action="store_true", help="release the lock; without this, only show its holder")
    add_database(parser)


def run(context: Context) -> None:
    """Take the lock from the holder that the status names, and never from a later one."""
    config = context.config
    name = context.options["name"]
    found = next((each for each in context.status()["locks"] if each["name"] == name and each["holder"]), None)
    if found is None or found["owner"] is None:
        raise CommandError(f"nobody has the lock {name!r}")
    who = f"{found['holder']} has the lock {name!r} (token {found['token']})"
    if not context.options["yes"]:
        raise CommandError(f"{who}. Nothing was changed; add --yes to release it")
    release = LockRequest(LockAction.RELEASE, name, bytes.fromhex(found["owner"]))
    with command_errors():
        open_node(config).request_lock(release, timeout=config.timeout)
    context.write(f"{who.replace(' has ', ' had ', 1)}; it has been released")
