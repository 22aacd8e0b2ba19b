"""The verbs of ``manage.py raft keys``."""

from __future__ import annotations

import json
import sys
from argparse import ArgumentParser
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from django.core.management.base import CommandError, OutputWrapper
from django.db import Error

from django_raftsqlite.keys import LARGEST_VALUE, Namespace


def add_keys(verbs: Any) -> list[ArgumentParser]:
    """Describe the sub-command; its own sub-commands."""
    keys: ArgumentParser = verbs.add_parser("keys", help="read and write keys of a namespace: see docs/keys.md")
    deeds = keys.add_subparsers(dest="deed", required=True, metavar="get|set|delete|list")
    get = deeds.add_parser("get", help="print the value of a key; exit status 1 if there is none")
    put = deeds.add_parser("set", help="write the value of a key")
    delete = deeds.add_parser("delete", help="remove a key; exit status 1 if there is none")
    listing = deeds.add_parser("list", help="print the keys of a namespace, one per line")
    for deed in (get, put, delete, listing):
        deed.add_argument("namespace", metavar="NAMESPACE", help="the name of the namespace")
    for deed in (get, put, delete):
        deed.add_argument("key", metavar="KEY", help="the key")
    listing.add_argument("prefix", metavar="PREFIX", nargs="?", default="", help="only keys that begin with it")
    put.add_argument("value", metavar="VALUE", nargs="?", help="the value, as text; default: standard input")
    put.add_argument("--json", action="store_true", help="parse the value as JSON: 5, true, [1, 2] or {...}")
    put.add_argument("--ttl", type=float, metavar="SECONDS", help="how long the key lives; default: forever")
    return [get, put, delete, listing]


def run_keys(database: str, options: Mapping[str, Any], out: OutputWrapper) -> None:
    """Do it. Raises CommandError: with the status 1 for a key that there is not, 2 for all else."""
    try:
        namespace = Namespace(options["namespace"], using=database)
        _DEEDS[options["deed"]](namespace, options, out)
    except (Error, TypeError, ValueError) as error:
        raise CommandError(str(error), returncode=2) from error


def _get(namespace: Namespace, options: Mapping[str, Any], out: OutputWrapper) -> None:
    entry = namespace.entry(options["key"])
    if entry is None:
        raise _missing(options)
    value = entry.value
    if isinstance(value, bytes):
        out.flush()
        getattr(out, "buffer", sys.stdout.buffer).write(value)
        return
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
    out.write(text, ending="\n" if out.isatty() else "")


def _set(namespace: Namespace, options: Mapping[str, Any], _out: OutputWrapper) -> None:
    value: Any = options["value"]
    if value is None:
        value = sys.stdin.buffer.read(LARGEST_VALUE + 1)
        if len(value) > LARGEST_VALUE:
            raise CommandError(f"standard input exceeds the limit of {LARGEST_VALUE} bytes", returncode=2)
        with suppress(UnicodeDecodeError):  # then it is kept as bytes
            value = value.decode()
    if options["json"]:
        try:
            value = json.loads(value)
        except ValueError as error:
            raise CommandError(f"--json: the value is not valid JSON: {error}", returncode=2) from error
    namespace.set(options["key"], value, ttl=options["ttl"])


def _delete(namespace: Namespace, options: Mapping[str, Any], _out: OutputWrapper) -> None:
    if not namespace.delete(options["key"]):
        raise _missing(options)


def _list(namespace: Namespace, options: Mapping[str, Any], out: OutputWrapper) -> None:
    found = namespace.keys(options["prefix"])
    while found:
        out.write("\n".join(found))
        found = namespace.keys(options["prefix"], after=found[-1])


def _missing(options: Mapping[str, Any]) -> CommandError:
    return CommandError(f"there is no key {options['key']!r} in {options['namespace']!r}", returncode=1)


_DEEDS = {"get": _get, "set": _set, "delete": _delete, "list": _list}
