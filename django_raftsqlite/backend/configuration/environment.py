"""Settings from outside of the settings file: ``RAFTSQLITE_<ALIAS>``, and the process's command line.

The variable holds JSON that is merged over ``DATABASES[alias]``, so that the same code runs as any node. The command
line shows whether the process will soon end, and whether its job is to host nodes.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping, MutableMapping, Sequence
from itertools import pairwise, takewhile
from pathlib import PurePath
from typing import Any

from django.core.exceptions import ImproperlyConfigured

from ...core.common.wording import kind, suggest

_SETTINGS = frozenset(
    {"NAME", "OPTIONS", "TEST", "ATOMIC_REQUESTS", "AUTOCOMMIT", "CONN_MAX_AGE", "CONN_HEALTH_CHECKS", "TIME_ZONE"}
)

# A key of our own in a settings dictionary; Django's copies of it (threads, test workers) carry it along.
MERGED = "_RAFTSQLITE_MERGED"

LASTING = frozenset({"runserver", "testserver", "runcluster"})
"""Django's and our own commands that serve until they are stopped; ``raft node`` is another."""

FINGERPRINT = "RAFT_SERVE_FINGERPRINT"
"""A running ``raft serve`` sets this variable for the code that is to replace it, so later releases must keep it."""

_WITH_VALUE = frozenset({"--pythonpath", "--settings", "--verbosity", "-v"})
"""Django's options that take a value."""


def environment_variable(alias: str) -> str:
    """``"default"`` -> ``"RAFTSQLITE_DEFAULT"``; what is not a letter or digit becomes ``_``."""
    return "RAFTSQLITE_" + re.sub(r"[^A-Za-z0-9]", "_", alias).upper()


def merge_environment(alias: str, settings_dict: MutableMapping[str, Any]) -> None:
    """Merge the JSON object in ``RAFTSQLITE_<ALIAS>`` over ``settings_dict``, in place and once.

    Dictionaries are merged key by key; everything else replaces what the settings say, and null unsets an
    option. Raises ImproperlyConfigured that names the variable.
    """
    # Once: a test runner changes NAME in the same dictionary, and a thread that connects later must see that.
    if MERGED in settings_dict:
        return
    written = {key: settings_dict.get(key) for key in ("NAME", "OPTIONS")}
    merge(settings_dict, read_environment(alias))
    settings_dict[MERGED] = written


def as_written(settings_dict: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the NAME and OPTIONS of an alias from before :func:`merge_environment`."""
    written = settings_dict.get(MERGED)
    return written if isinstance(written, Mapping) else settings_dict


def read_environment(alias: str) -> Mapping[str, Any]:
    """Return the settings in ``RAFTSQLITE_<ALIAS>``; empty if it is not set. Raises ImproperlyConfigured."""
    variable = environment_variable(alias)
    text = os.environ.get(variable)
    return {} if text is None else _parse(variable, text)


def _parse(variable: str, text: str) -> Mapping[str, Any]:
    example = f"""{variable}='{{"NAME": "/srv/node1/db.sqlite3", "OPTIONS": {{"node": "127.0.0.1:7101"}}}}'"""
    advice = f"Write an object such as {example}."
    if not text.strip():
        raise ImproperlyConfigured(
            f"{variable} is not JSON, but empty. On a machine of deploy.sh, use the site's own command, such as "
            f"shop-manage, which sets it. {advice}"
        )
    try:
        value = json.loads(text)
    except ValueError as error:
        # Not the text itself: it may hold the secret.
        raise ImproperlyConfigured(f"{variable} is not JSON ({error}). {advice}") from error
    if not isinstance(value, dict):
        raise ImproperlyConfigured(f"{variable} holds {kind(value)}. {advice}")
    for key in value:
        if key not in _SETTINGS:
            raise ImproperlyConfigured(f"{variable} has the unknown key {key!r}.{suggest(key, _SETTINGS)} {advice}")
    for key in ("OPTIONS", "TEST"):
        if not isinstance(value.get(key, {}), dict):
            raise ImproperlyConfigured(f'{variable}: "{key}" is {kind(value[key])}. {advice}')
    return value


def merge(target: MutableMapping[str, Any], source: Mapping[str, Any]) -> None:
    """Merge ``source`` over ``target`` in place, dictionaries key by key."""
    for key, value in source.items():
        present = target.get(key)
        if isinstance(value, dict) and isinstance(present, Mapping):
            merged = dict(present)
            merge(merged, value)
            target[key] = merged
        else:
            target[key] = value


def is_short_lived(argv: Sequence[str]) -> bool:
    """Return whether ``argv`` (as ``sys.argv``) is a management command, except those that serve.

    Such as ``manage.py migrate``, ``django-admin shell``, ``python -m django dumpdata``. Anything that is not
    recognized (a web server, a worker, another script) counts as long-lived.
    """
    command = command_of(argv)
    if command == "raft":
        return {"http", "node", "serve", "worker"}.isdisjoint(argv[2:])
    return command is not None and command not in LASTING


def is_hosting_command(argv: Sequence[str]) -> bool:
    """Return whether ``argv`` is ``raft node`` or ``raft serve``, which ignore ``"host": False``.

    That must be known before the command runs, since an application may query the database while Django starts.
    """
    is_request = not {"--reload", "--pause"}.isdisjoint(takewhile("--".__ne__, argv))
    if command_of(argv) != "raft" or is_request or FINGERPRINT in os.environ:
        return False
    verbs = (word for before, word in pairwise(argv[1:]) if not word.startswith("-") and before not in _WITH_VALUE)
    return next(verbs, None) in {"node", "serve"}


def command_of(argv: Sequence[str]) -> str | None:
    """Return the management command that ``argv`` runs, or None if it is another program."""
    return argv[1] if len(argv) > 1 and _is_entry_point(PurePath(argv[0])) else None


def _is_entry_point(program: PurePath) -> bool:
    if program.name == "__main__.py":  # python -m django
        return program.parent.name == "django"
    return program.name.removesuffix(".exe").removesuffix(".py") in {"manage", "django-admin"}
