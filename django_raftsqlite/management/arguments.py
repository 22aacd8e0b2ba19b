"""The arguments that several verbs of ``manage.py raft`` share."""

from __future__ import annotations

from argparse import SUPPRESS, ArgumentParser, _SubParsersAction
from typing import TypeAlias

from django.core.management.base import CommandError
from django.db import DEFAULT_DB_ALIAS

from ..core.common.addresses import parse_address

Verbs: TypeAlias = "_SubParsersAction[ArgumentParser]"
"""What ``add_subparsers()`` returns."""

ARCHIVED = "every cluster that has an archive, or the database 'default' if you name a path or storage"


def add_database(parser: ArgumentParser, otherwise: str | None = None) -> None:
    """Add ``--database``, and the options with which Django finds the settings.

    ``otherwise`` describes what a verb covers without the option, which is then None instead of "default".
    """
    default = None if otherwise else DEFAULT_DB_ALIAS
    parser.add_argument("--database", default=default, metavar="ALIAS", help=f"default: {otherwise or default}")
    add_settings(parser)


def add_settings(parser: ArgumentParser) -> None:
    """Add the options with which Django finds the settings."""
    # Django takes these anywhere on the line; a sub-parser must not stumble over them.
    for option in ("--settings", "--pythonpath"):
        parser.add_argument(option, default=SUPPRESS, help=SUPPRESS)


def add_format(parser: ArgumentParser) -> None:
    """Add ``--format``, which chooses between a table and JSON."""
    parser.add_argument("--format", choices=["table", "json"], default="table", help="default: table")


def add_timeout(parser: ArgumentParser, default: float, text: str = "how long to wait") -> None:
    """Add ``--timeout``, with ``text`` as its help."""
    parser.add_argument(
        "--timeout", type=float, default=default, metavar="SECONDS", help=f"{text}; default: {default:g}"
    )


def check_address(address: str, hint: str = "") -> None:
    """Raise CommandError unless ``address`` is a valid HOST:PORT. ``hint`` is appended to the message."""
    fault = parse_address(address)
    if isinstance(fault, str):
        raise CommandError(f"{address!r} is not an address: {fault}" + (f". {hint}" if hint else ""))
