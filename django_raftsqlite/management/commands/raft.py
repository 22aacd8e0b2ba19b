"""``manage.py raft`` manages a node and its cluster. Each of its verbs is a module in ``management/verbs``."""

from __future__ import annotations

from argparse import SUPPRESS, ArgumentParser, RawDescriptionHelpFormatter
from typing import Any, Protocol

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import BaseCommand, CommandError, DjangoHelpFormatter
from django.db import DEFAULT_DB_ALIAS

from ... import __version__
from ...common.wording import escape_unencodable
from ..arguments import Verbs
from ..context import Context
from ..overview import overview
from ..verbs import (
    abort,
    add,
    analyze,
    assess,
    backup,
    backups,
    cert,
    compatibility,
    copy,
    drill,
    end,
    files,
    http,
    init,
    keys,
    load,
    locks,
    node,
    once,
    only,
    readdress,
    recover,
    remove,
    restore,
    retry,
    rows,
    serve,
    snapshot,
    status,
    transactions,
    transfer,
    unlock,
    verify,
    worker,
)


class Verb(Protocol):
    """The shape of a verb's module."""

    def add(self, verbs: Verbs) -> None:
        """Add the verb and its arguments."""

    def run(self, context: Context) -> None:
        """Carry the verb out. Raises CommandError."""


VERBS: dict[str, Verb] = {
    "status": status,
    "transactions": transactions,
    "end": end,
    "verify": verify,
    "snapshot": snapshot,
    "analyze": analyze,
    "retry": retry,
    "abort": abort,
    "add": add,
    "remove": remove,
    "transfer": transfer,
    "recover": recover,
    "readdress": readdress,
    "init": init,
    "serve": serve,
    "node": node,
    "cert": cert,
    "keys": keys,
    "http": http,
    "locks": locks,
    "unlock": unlock,
    "only": only,
    "once": once,
    "worker": worker,
    "backup": backup,
    "backups": backups,
    "restore": restore,
    "rows": rows,
    "drill": drill,
    "load": load,
    "assess": assess,
    "copy": copy,
    "compatibility": compatibility,
    "files": files,
}
"""The verbs, in the order of ``--help`` and of docs/commands.md."""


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
