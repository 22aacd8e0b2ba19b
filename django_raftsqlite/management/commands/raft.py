"""``manage.py raft`` manages a node and its cluster. Each of its verbs is a module in ``management/verbs``."""

from __future__ import annotations

from argparse import SUPPRESS, ArgumentParser, RawDescriptionHelpFormatter
from importlib import import_module
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import BaseCommand, CommandError, DjangoHelpFormatter
from django.db import DEFAULT_DB_ALIAS

from ... import __version__
from ...common.wording import escape_unencodable
from ..context import Context
from ..overview import overview

NAMES = (
    "status",
    "transactions",
    "end",
    "verify",
    "snapshot",
    "analyze",
    "retry",
    "abort",
    "add",
    "remove",
    "transfer",
    "recover",
    "readdress",
    "init",
    "serve",
    "node",
    "cert",
    "keys",
    "http",
    "locks",
    "unlock",
    "consumer",
    "only",
    "once",
    "worker",
    "backup",
    "backups",
    "restore",
    "rows",
    "drill",
    "load",
    "assess",
    "copy",
    "compatibility",
    "files",
)
"""The verbs, in the order of ``--help`` and of docs/commands.md."""
VERBS = {name: import_module(f"..verbs.{name}", __package__) for name in NAMES}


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
        helps = {choice.dest: choice.help or "" for choice in verbs._choices_actions}
        for name, text in helps.items():
            verbs.choices[name].description = verbs.choices[name].description or text
        self._overview = overview(helps)
        parser.usage = "%(prog)s [options] VERB ..."
        parser.description = f"{self.help}\n\n{self._overview}"
        parser.formatter_class = Formatter

    def handle(self, *_args: Any, verb: str | None, **options: Any) -> None:
        escape_unencodable()
        if verb is None:
            raise CommandError(f"write a verb.\n\n{self._overview}", returncode=2)
        try:
            VERBS[verb].run(Context(self, options.get("database") or DEFAULT_DB_ALIAS, options))
        except ImproperlyConfigured as error:
            if not self._called_from_command_line:  # type: ignore[attr-defined]  # a program may catch it
                raise
            raise CommandError(str(error)) from error
