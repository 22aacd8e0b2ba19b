"""System checks that look at the settings and the files alone: of one alias, or of all of them together."""

from __future__ import annotations

import json
import os
import sys
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from types import ModuleType
from typing import Any

import django
from django.conf import settings
from django.core import checks

from ...backend.configuration import Configuration
from ...backend.configuration.following import FirstGroup, followed_by
from ...backend.configuration.given import Problem
from ...backend.web.access import TOKEN_MINIMUM
from ...core.common.addresses import split_address
from ...core.common.disks import HOST_FILE_SYSTEMS, file_system_of
from ...core.common.interruptions import raise_if_interruption
from ...core.common.unhooked import UnhookedConnection
from ...core.exceptions import OperationalError
from ...core.node.api import NodeConfig
from ...core.node.start import members_file
from ...core.node.start.ownership import find_closed
from ...core.sqlite.determinism.capabilities import extensions_of
from ...core.sqlite.free_space import temporary_folder, temporary_space_warning
from ...core.sqlite.sql.classify import Kind, classify
from ...core.sqlite.sql.pragmas import IGNORED
from . import certificates

NEWEST_TESTED_DJANGO = (6, 1)

Messages = Iterable[checks.CheckMessage]


def of_alias(alias: str, settings_dict: Mapping[str, Any], configuration: Configuration) -> Messages:
    """Yield warnings about one alias, whose settings have no error of their own."""
    node = configuration.node
    yield from _django_version()
    yield from _members(alias, node)
    yield from _files(alias, node)
    yield from _timeouts(alias, node)
    yield from _file_system(alias, node)
    yield from _temporary_files(alias, node)
    yield from _atomic_requests(alias, settings_dict, configuration)
    yield from _init_command(alias, configuration)
    yield from _functions(alias, node)
    if (problem := wrong_offset(alias, node)) is not None:
        yield checks.Error(f"{problem.path} {problem.text}", hint=problem.advice, id=f"raftsqlite.{problem.id}")
    if followed_by(alias, {alias: dict(settings_dict)}) is None:  # a follower has its first group's certificate
        yield from certificates.of_certificate(alias, node)


def of_all(configurations: Mapping[str, Configuration]) -> Messages:
    """Report conflicts between aliases that are valid on their own, and faults in the settings that they share."""
    files: dict[str, str] = {}
    for alias, configuration in configurations.items():
        name = os.path.realpath(configuration.node.name)
        first = files.setdefault(name, alias)
        if first != alias:
            yield from _shared(first, alias, configurations[first].node, configuration.node)
    yield from _token()


def of_deployment(configurations: Mapping[str, Configuration]) -> Messages:
    """Report what is acceptable only in development."""
    secrets = [
        (f'DATABASES["{alias}"]["OPTIONS"]["secret"]', secret)
        for alias, each in configurations.items()
        for secret in (each.node.secret, each.node.second_secret)
    ]
    token = getattr(settings, "RAFTSQLITE_STATUS_TOKEN", None)
    if isinstance(token, str):
        secrets.append(("RAFTSQLITE_STATUS_TOKEN", token))
    sources = list(_settings_sources())
    for where, secret in secrets:
        for path, text in sources:
            if secret and secret in text:
                yield checks.Warning(
                    f"{where} is hard-coded in {path}: anyone who can read the code can join or inspect the cluster.",
                    hint="Read it from the environment (RAFTSQLITE_<ALIAS> for the options), or from a file that is "
                    "not part of the code.",
                    id="raftsqlite.W007",
                )
    for alias, each in configurations.items():
        yield from certificates.of_privacy(alias, each.node, each.secret_files)


def wrong_offset(alias: str, node: NodeConfig) -> Problem | None:
    """Return a problem if the folder of a follower belongs to a member on this machine that has another port."""
    first = node.discovery
    if not isinstance(first, FirstGroup):
        return None
    ours = members_file.read(node.folder)
    theirs = members_file.read(first.config.folder)
    if ours is None or theirs is None or len(ours.roles) < 2:
        return None
    if first.config.address not in theirs.roles:  # the machines have moved, or this one was removed
        return None
    members, firsts = ({split_address(address) for address in each.roles} for each in (ours, theirs))
    host, port = split_address(first.config.address)

    def fitting(offset: int) -> int:
        return len({(machine, number + offset) for machine, number in firsts} & members)

    best = max((number - port for machine, number in members if machine == host), key=fitting, default=first.offset)
    if fitting(best) <= fitting(first.offset):
        return None
    return Problem(
        "E003",
        f'DATABASES["{alias}"]["OPTIONS"]["port_offset"]',
        f"is {first.offset}, which makes this node {node.address}, but its directory {node.folder} belongs to the "
        f"member with the port {port + best}.",
        f'Write "port_offset": {best}.',
    )


def _django_version() -> Messages:
    if django.VERSION[:2] > NEWEST_TESTED_DJANGO:
        yield checks.Warning(
            f"Django {django.get_version()} is newer than the newest version this backend was tested with "
            f"({'.'.join(map(str, NEWEST_TESTED_DJANGO))}).",
            hint="Look for a newer django-raftsqlite, and run your own tests before you deploy.",
            id="raftsqlite.W002",
        )


def _members(alias: str, node: NodeConfig) -> Messages:
    known = members_file.read(node.folder)
    count = len(node.peers) or (node.discovery.expect or 0 if node.discovery is not None else 0)
    if known is None and count and count % 2 == 0:
        yield checks.Warning(
            f'DATABASES["{alias}"]["OPTIONS"]["peers"] has {count} members, which tolerate no more failures than '
            f"{count - 1}.",
            hint="Use 3 or 5 members.",
            id="raftsqlite.W001",
        )
    if known is None or not node.peers or (len(known.voters) <= 1 and len(node.peers) == 1):
        return
    advised = known.voters | {node.address}  # a newcomer is not a voter yet
    if advised != set(node.peers):
        peers, voters = (", ".join(sorted(each)) or "nobody" for each in (node.peers, known.voters))
        risk = "could start an empty cluster" if len(node.peers) == 1 else "may not find its cluster"
        yield checks.Warning(
            f'DATABASES["{alias}"]["OPTIONS"]["peers"] names {peers}, but the voters of the cluster '
            f"are {voters}. The cluster keeps track of its members; this setting is only used to "
            "start a new cluster.",
            hint=f'Write "peers": {json.dumps(sorted(advised))}. Otherwise, after a disk replacement, this node '
            f"{risk}. To change the voters, use manage.py raft add and manage.py raft remove.",
            id="raftsqlite.W005",
        )


def _files(alias: str, node: NodeConfig) -> Messages:
    closed = find_closed(node.name)
    if closed is not None:
        yield checks.Warning(f'DATABASES["{alias}"]["NAME"]: {closed[0]}', hint=closed[1], id="raftsqlite.W003")
        return
    for path in (node.name, node.folder):
        try:
            found = path.stat()
        except OSError:
            continue
        uid = os.geteuid()
        if found.st_uid != uid and not node.mode & 0o060:
            yield checks.Warning(
                f'DATABASES["{alias}"]["NAME"]: {path} belongs to uid {found.st_uid}, but this process runs as uid '
                f"{uid}. The other processes will not be able to open the files that it creates.",
                hint='Run every process of the node as one user, or share a group and set OPTIONS["mode"] to "0660".',
                id="raftsqlite.W003",
            )


def _timeouts(alias: str, node: NodeConfig) -> Messages:
    # An election starts at most two election timeouts after the leader's last word, and takes about one more.
    if not node.closed and node.timeout < 3 * node.election_timeout:
        yield checks.Warning(
            f'DATABASES["{alias}"]["OPTIONS"]["timeout"] is {node.timeout:g} s, less than three times the '
            f"election_timeout of {node.election_timeout:g} s: writes fail whenever the leader changes.",
            hint=f"Set the timeout to at least {3 * node.election_timeout:g}.",
            id="raftsqlite.W004",
        )


def _file_system(alias: str, node: NodeConfig) -> Messages:
    kind = file_system_of(node.name.parent)
    if kind in HOST_FILE_SYSTEMS:
        yield checks.Warning(
            f'DATABASES["{alias}"]["NAME"]: {node.name} is in a directory of this machine\'s host ({kind}). '
            "The two do not see each other's locks, so no program of the host may open the file meanwhile.",
            hint="Use a path on this machine's own disk, or in a volume.",
            id="raftsqlite.W009",
        )


def _temporary_files(alias: str, node: NodeConfig) -> Messages:
    with suppress(OSError):  # there is no database yet, say
        problem = temporary_space_warning(node.name)
        if problem is not None:
            yield checks.Warning(
                f'DATABASES["{alias}"]["NAME"]: {problem}; a node that runs out of space there is stuck until you '
                "free some.",
                hint="Free some space there, or name another directory in the environment variable SQLITE_TMPDIR.",
                id="raftsqlite.W015",
            )


def _atomic_requests(alias: str, settings_dict: Mapping[str, Any], configuration: Configuration) -> Messages:
    if settings_dict.get("ATOMIC_REQUESTS") and configuration.transaction_mode in {"IMMEDIATE", "EXCLUSIVE"}:
        yield checks.Warning(
            f'DATABASES["{alias}"] has ATOMIC_REQUESTS and OPTIONS["transaction_mode"] = '
            f'"{configuration.transaction_mode}": every request, even one that only reads, waits for the cluster\'s '
            "write lock and holds it until the request ends.",
            hint='Replace "transaction_mode" by "isolation_level": "read committed", which locks rows as PostgreSQL '
            "does. In any other mode, a request can fail with a conflict after it has taken a payment.",
            id="raftsqlite.W008",
        )


def _init_command(alias: str, configuration: Configuration) -> Messages:
    # Only PRAGMAs are checked. Other commands may need the node's tables, which this empty database lacks.
    commands = [each for each in configuration.init_commands if each.lower().startswith("pragma")]
    if not commands:
        return
    with tempfile.TemporaryDirectory(dir=temporary_folder() or configuration.node.name.parent) as folder:
        connection = UnhookedConnection(f"{folder}/empty.sqlite3")
        with closing(connection):
            connection.execute("PRAGMA journal_mode = WAL").fetchall()  # as the node's own is
            for command in commands:
                try:
                    found = classify(connection, command)
                except Exception as error:
                    raise_if_interruption(error)
                    yield checks.Error(
                        f'DATABASES["{alias}"]["OPTIONS"]["init_command"] has {command!r}, which every connection '
                        f"would fail with: {error}",
                        hint='Remove it. The page "Compatibility" says which PRAGMAs are allowed.',
                        id="raftsqlite.E009",
                    )
                    continue
                if found.kind is Kind.EMPTY and found.pragma is not None:
                    yield checks.Warning(
                        f'DATABASES["{alias}"]["OPTIONS"]["init_command"] has {command!r}, which has no effect here: '
                        f"{IGNORED[found.pragma[0]]}.",
                        hint="Remove it.",
                        id="raftsqlite.W016",
                    )


def _functions(alias: str, node: NodeConfig) -> Messages:
    try:
        extensions_of(node.registrars)
    except OperationalError as error:
        yield checks.Error(
            f'DATABASES["{alias}"]: every connection would fail: {error}',
            hint='Correct the function that OPTIONS["functions"] names; see docs/functions.md.',
            id="raftsqlite.E006",
        )
    except Exception as error:  # this database is empty, and the function may need the node's tables
        raise_if_interruption(error)


def _shared(first: str, second: str, one: NodeConfig, other: NodeConfig) -> Messages:
    if replace(one, observers=(), name=other.name) != replace(other, observers=()):
        yield checks.Error(
            f'DATABASES["{first}"] and DATABASES["{second}"] have the same NAME, {other.name}, and different '
            "OPTIONS: they share one node, which takes the OPTIONS of whichever alias is used first.",
            hint="Give different databases different NAMEs. For one database with two read levels, keep all "
            'other options equal ("reads", "max_staleness", "isolation_level", "transaction_mode" and '
            '"init_command" may differ).',
            id="raftsqlite.E010",
        )
    else:
        yield checks.Warning(
            f'DATABASES["{first}"] and DATABASES["{second}"] have the same NAME, {other.name}: they are one database '
            "with two names, and transactions of one wait for those of the other.",
            hint="Give them different NAMEs, or silence this check if this is intended.",
            id="raftsqlite.W006",
        )


def _token() -> Messages:
    value = getattr(settings, "RAFTSQLITE_STATUS_TOKEN", None)
    given = [value] if isinstance(value, str) else value or []
    if not isinstance(given, list | tuple) or any(
        not isinstance(token, str) or 0 < len(token) < TOKEN_MINIMUM for token in given
    ):
        yield checks.Error(
            f"RAFTSQLITE_STATUS_TOKEN is not a string of at least {TOKEN_MINIMUM} characters, or a list of such "
            "strings: a shorter token is never accepted.",
            hint='Use the output of python -c "import secrets; print(secrets.token_urlsafe(32))", or remove the '
            "setting.",
            id="raftsqlite.E011",
        )


def _settings_sources() -> Iterator[tuple[Path, str]]:
    """Yield the settings module and the modules beside it."""
    name = getattr(settings, "SETTINGS_MODULE", None)
    module = sys.modules.get(name) if name else None
    if not isinstance(module, ModuleType) or not getattr(module, "__file__", None):
        return
    folder = Path(str(module.__file__)).resolve().parent
    files = [getattr(each, "__file__", None) for each in list(sys.modules.values())]
    paths = [Path(file).resolve() for file in files if isinstance(file, str) and file.endswith(".py")]
    for path in dict.fromkeys(paths):
        if path.parent == folder:
            with suppress(OSError, ValueError):
                yield path, path.read_text(encoding="utf-8")
