"""``manage.py raft keys`` reads and writes the keys of a namespace."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import CommandError, OutputWrapper
from django.db import Error

from ...core.common.decoding import NotUtf8, decode
from ...keys import LARGEST_VALUE, Entry, Namespace, from_json, to_json
from ..arguments import Verbs, add_database
from ..context import Context, command_errors


def add(verbs: Verbs) -> None:
    keys = verbs.add_parser("keys", help="read and write the key-value store")
    deeds = keys.add_subparsers(dest="deed", required=True, metavar="ACTION")
    get = deeds.add_parser("get", help="print the value of a key; exit status 1 if there is none")
    put = deeds.add_parser("set", help="write the value of a key")
    delete = deeds.add_parser("delete", help="remove a key; exit status 1 if there is none")
    listing = deeds.add_parser("list", help="print the keys of a namespace, one per line")
    incr = deeds.add_parser("incr", help="add to a counter, and print the sum")
    version = deeds.add_parser("version", help="print the version of a key, for --if-version")
    get_many = deeds.add_parser("get-many", help="print several keys with their values, as a JSON object")
    set_many = deeds.add_parser("set-many", help="write all keys of the JSON object on standard input, or none")
    parsers = [get, put, delete, listing, incr, version, get_many, set_many]
    for deed in parsers:
        deed.add_argument("namespace", metavar="NAMESPACE", help="the name of the namespace")
    for deed in (get, put, delete, incr, version):
        deed.add_argument("key", metavar="KEY", help="the key")
    listing.add_argument("prefix", metavar="PREFIX", nargs="?", default="", help="only keys that begin with it")
    put.add_argument("value", metavar="VALUE", nargs="?", help="the value, as text; default: standard input")
    put.add_argument("--json", action="store_true", help="parse the value as JSON: 5, true, [1, 2] or {...}")
    incr.add_argument("by", metavar="BY", type=int, nargs="?", default=1, help="what to add; default: 1")
    get_many.add_argument("keys", metavar="KEY", nargs="+", help="the keys")
    for deed in (put, incr, set_many):
        deed.add_argument("--ttl", type=float, metavar="SECONDS", help="how long the key lives; default: forever")
    for deed in (put, delete):
        deed.add_argument(
            "--if-version",
            type=int,
            metavar="VERSION",
            help="only if the key still has this version (0: if it does not exist); otherwise exit status 1",
        )
    for deed in parsers:
        add_database(deed)


def run(context: Context) -> None:
    """Run the action. Raises CommandError: status 1 for a missing key or another version, 2 for anything else."""
    with command_errors(CommandError, ImproperlyConfigured, returncode=2):
        context.check_database()
    options = context.options
    with command_errors(Error, OverflowError, TypeError, ValueError, returncode=2):
        _act(Namespace(options["namespace"], using=context.alias), options, context.command.stdout)


def _act(namespace: Namespace, options: Mapping[str, Any], out: OutputWrapper) -> None:
    match options["deed"]:
        case "get":
            _print_value(_entry(namespace, options).value, out)
        case "set":
            _set(namespace, options)
        case "delete":
            if not namespace.delete(options["key"], version=options["if_version"]):
                raise _missing(options)
        case "list":
            found = namespace.keys(options["prefix"])
            while found:
                out.write("\n".join(found))
                found = namespace.keys(options["prefix"], after=found[-1])
        case "incr":
            out.write(str(namespace.incr(options["key"], options["by"], ttl=options["ttl"])))
        case "version":
            out.write(str(_entry(namespace, options).version))
        case "get-many":
            out.write(to_json(namespace.get_many(options["keys"])))
        case "set-many":
            namespace.set_many(from_json(_standard_input_as_text()), ttl=options["ttl"])


def _entry(namespace: Namespace, options: Mapping[str, Any]) -> Entry:
    entry = namespace.entry(options["key"])
    if entry is None:
        raise _missing(options)
    return entry


def _print_value(value: object, out: OutputWrapper) -> None:
    text = value if isinstance(value, str | bytes) else json.dumps(value, ensure_ascii=False)
    encoding = getattr(out, "encoding", None) or "utf-8"
    if isinstance(text, str) and text.encode(encoding, "ignore").decode(encoding) == text:
        out.write(text, ending="\n" if out.isatty() else "")
    else:  # escapes would change the value
        out.flush()
        getattr(out, "buffer", sys.stdout.buffer).write(text.encode() if isinstance(text, str) else text)


def _standard_input() -> bytes:
    value = sys.stdin.buffer.read(LARGEST_VALUE + 1)
    if len(value) > LARGEST_VALUE:
        raise CommandError(f"standard input exceeds the limit of {LARGEST_VALUE} bytes", returncode=2)
    return value


def _standard_input_as_text() -> str:
    try:
        return decode(_standard_input())
    except NotUtf8 as error:
        raise CommandError(f"standard input cannot be read: {error}", returncode=2) from error


def _set(namespace: Namespace, options: Mapping[str, Any]) -> None:
    value: Any = options["value"]
    if value is None and options["json"]:
        value = _standard_input_as_text()
    elif value is None:
        value = _standard_input()
        with suppress(UnicodeDecodeError):  # then it is kept as bytes
            value = value.decode()
    if options["json"]:
        try:
            value = json.loads(value)
        except ValueError as error:
            raise CommandError(f"--json: the value is not valid JSON: {error}", returncode=2) from error
    if namespace.set(options["key"], value, ttl=options["ttl"], version=options["if_version"]) is None:
        raise _missing(options)


def _missing(options: Mapping[str, Any]) -> CommandError:
    if options.get("if_version") is not None:
        return CommandError(f"the key {options['key']!r} does not have version {options['if_version']}", returncode=1)
    return CommandError(f"there is no key {options['key']!r} in {options['namespace']!r}", returncode=1)
