"""``manage.py raft locks`` and ``unlock``, and what runs under a lock: ``only``, ``once`` and ``worker``."""

from __future__ import annotations

import json
import sys
from argparse import ArgumentParser
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from django.core.management.base import BaseCommand, CommandError

from django_raftsqlite.common.wording import UNKNOWN, seconds
from django_raftsqlite.exceptions import OperationalError
from django_raftsqlite.node.api import NodeConfig
from django_raftsqlite.node.registry import open_node
from django_raftsqlite.sqlite.locks import LockAction, LockRequest

from ..jobs import once, only, worker
from .text import table

VERBS = ("locks", "unlock", "only", "once", "worker")


def add_verbs(verbs: Any) -> list[ArgumentParser]:
    """Add the sub-commands; their parsers."""
    locks = verbs.add_parser("locks", help="list the group's locks, with their holders and waiters")
    locks.add_argument("--format", choices=["table", "json"], default="table", help="default: table")
    unlock = verbs.add_parser(
        "unlock",
        help="take a lock away from its holder, whose further writes under it are refused; exit status 1 if "
        "nobody has it",
    )
    unlock.add_argument("name", metavar="NAME", help="as `raft locks` shows it")
    unlock.add_argument("--yes", action="store_true", help="release the lock; without this, only show its holder")
    return [locks, unlock, only.add_verb(verbs), once.add_verb(verbs), worker.add_verb(verbs)]


def run(
    command: BaseCommand,
    verb: str,
    config: NodeConfig,
    options: Mapping[str, Any],
    status: Callable[[NodeConfig], Mapping[str, Any]],
) -> None:
    """Do one of them, and exit with the status of a command that it ran. Raises CommandError."""
    if verb == "only":
        sys.exit(only.run(command, config, options))
    if verb == "once":
        sys.exit(once.run(command, config, options))
    if verb == "worker":
        worker.run(options)
        return
    locks = status(config)["locks"]
    if verb == "unlock":
        command.stdout.write(_unlock(config, locks, options["name"], yes=options["yes"]))
    elif options["format"] == "json":
        command.stdout.write(json.dumps(locks, indent=2))
    else:
        command.stdout.write("\n".join(_lines(locks)))


def _lines(locks: Sequence[Mapping[str, Any]]) -> Iterable[str]:
    if not locks:
        return ["nobody has a lock"]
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


def _unlock(config: NodeConfig, locks: Sequence[Mapping[str, Any]], name: str, *, yes: bool) -> str:
    """Take a lock from the process that the status names, and from no other."""
    found = next((each for each in locks if each["name"] == name and each["holder"]), None)
    if found is None:
        raise CommandError(f"nobody has the lock {name!r}", returncode=1)
    who = f"{found['holder']} has the lock {name!r} (token {found['token']})"
    if not yes:
        raise CommandError(f"{who}. Nothing was changed; add --yes to release it", returncode=1)
    try:
        open_node(config).ask_lock(
            LockRequest(LockAction.RELEASE, name, bytes.fromhex(found["owner"])), timeout=config.timeout
        )
    except OperationalError as error:
        raise CommandError(str(error), returncode=1) from error
    return f"{who.replace(' has ', ' had ', 1)}; it has been released"
