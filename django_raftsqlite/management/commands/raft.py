"""``manage.py raft`` manages a node and its cluster. Each of its verbs is a module in ``management/verbs``."""

from __future__ import annotations

from argparse import SUPPRESS, ArgumentParser, RawDescriptionHelpFormatter
from importlib import import_module
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import BaseCommand, CommandError, DjangoHelpFormatter
from django.db import DEFAULT_DB_ALIAS

from ...core.common.wording import escape_unencodable
from ...core.version import __version__
from ..context import Context

GROUPS = {
    "Set up and run": {
        "assess": "list what will not carry over from PostgreSQL",
        "init": "write certificates, environment files and services for the machines",
        "serve": "run this machine: its nodes, web server, workers and backups",
        "node": "run this machine's nodes alone",
        "cert": "create a certificate authority, and certificates",
        "http": "serve the HTTP API",
    },
    "Inspect": {
        "status": "show whether all clusters are healthy, and their details",
        "verify": "compare the content of all members",
        "transactions": "list the transactions that write or wait to write",
        "locks": "list the locks and their holders",
    },
    "Change the members": {
        "add": "add a machine",
        "remove": "remove a machine",
        "transfer": "make another machine the leader",
        "readdress": "give all machines new addresses",
    },
    "Back up and restore": {
        "backup": "take a backup",
        "backups": "list the backups",
        "restore": "go back to a point in time, or rebuild a lost site",
        "rows": "bring back single rows from a point in time",
        "drill": "prove that a restore would work",
        "load": "replace the database with a plain SQLite file",
        "copy": "move all rows from or to PostgreSQL or SQLite",
    },
    "Repair": {
        "end": "roll back a transaction that blocks the others",
        "unlock": "take a lock away from its holder",
        "consumer": "make a consumer of the change feed reload everything",
        "retry": "retry a stuck node's failed log entry now",
        "abort": "abort a request that the reachable members cannot apply",
        "snapshot": "truncate this node's Raft log",
        "recover": "continue from this machine after most machines are lost",
    },
    "Jobs and data": {
        "compatibility": 'make the database agree with OPTIONS["compatibility"]',
        "analyze": "update the query planner's statistics",
        "worker": "run background tasks",
        "only": "run a program on one machine at a time",
        "once": "run a program on one machine, once in each period",
        "keys": "read and write the key-value store",
    },
    "Other": {"files": "import, export and undelete uploaded files"},
}
"""The verbs with their lines in ``--help``, in the order of that and of docs/commands.md."""
VERBS = {name: import_module(f"..verbs.{name}", __package__) for lines in GROUPS.values() for name in lines}


def overview() -> str:
    """Return the list of the verbs."""
    width = max(map(len, VERBS))
    parts = [
        "\n".join([f"{title}:", *(f"  {verb:<{width}}  {line}" for verb, line in lines.items())])
        for title, lines in GROUPS.items()
    ]
    return "\n\n".join([*parts, "manage.py raft VERB --help describes a verb."])


class Formatter(DjangoHelpFormatter, RawDescriptionHelpFormatter):
    """Keeps the lines of the list of verbs."""


class Command(BaseCommand):
    """Parses the arguments, and runs the verb that they name."""

    help = "Inspects and manages the Raft cluster of a database, or hosts this machine's node."
    requires_system_checks: list[str] = []

    def get_version(self) -> str:
        """Return this package's version for ``--version``, instead of Django's."""
        return __version__

    def add_arguments(self, parser: ArgumentParser) -> None:
        verbs = parser.add_subparsers(dest="verb", metavar="VERB", help=SUPPRESS, prog=parser.prog)
        for verb in VERBS.values():
            verb.add(verbs)
        for choice in verbs._choices_actions:
            verbs.choices[choice.dest].description = choice.help
        parser.usage = "%(prog)s [options] VERB ..."
        parser.description = f"{self.help}\n\n{overview()}"
        parser.formatter_class = Formatter

    def handle(self, *_args: Any, verb: str | None, **options: Any) -> None:
        escape_unencodable()
        if verb is None:
            raise CommandError(f"write a verb.\n\n{overview()}", returncode=2)
        try:
            VERBS[verb].run(Context(self, options.get("database") or DEFAULT_DB_ALIAS, options))
        except ImproperlyConfigured as error:
            if not self._called_from_command_line:  # type: ignore[attr-defined]  # a program may catch it
                raise
            raise CommandError(str(error)) from error
