"""Read-only aliases, whose ``init_command`` has ``PRAGMA query_only = ON``.

One that names the database of another alias, its *original*, has no node of its own. It uses the original's, so the
variables that ``deploy.sh`` and ``runcluster`` set for the original count for both.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping, MutableMapping
from contextlib import contextmanager, suppress
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from ...core.sqlite.sql.pragmas import boolean
from .engines import is_ours
from .environment import as_written, merge_environment
from .given import Given

OWN_OPTIONS = ("init_command", "reads", "max_staleness", "isolation_level", "transaction_mode", "slow_statement")
"""The options in which a read-only alias may differ from its original."""

_QUERY_ONLY = re.compile(r"\s*PRAGMA\s+query_only\s*[=(]\s*['\"]?(\w+)['\"]?\s*\)?\s*", re.IGNORECASE)


def is_query_only(command: str) -> bool:
    """Return whether a statement turns ``query_only`` on."""
    found = _QUERY_ONLY.fullmatch(command)
    return found is not None and bool(boolean(found[1]))


def is_read_only(settings_dict: Mapping[str, Any]) -> bool:
    """Return whether an entry of DATABASES, with its variable merged in, may only read."""
    commands = _options(settings_dict).get("init_command")
    return isinstance(commands, str) and any(map(is_query_only, commands.split(";")))


def original_of(
    settings_dict: Mapping[str, Any], databases: Mapping[str, MutableMapping[str, Any]] | None = None
) -> str | None:
    """Return the alias that writes the database of a read-only alias, if there is one."""
    if not is_read_only(settings_dict):
        return None
    for alias, other in (connections.settings if databases is None else databases).items():
        if is_ours(other.get("ENGINE", "")):
            with suppress(ImproperlyConfigured):  # reported when that alias is used or checked
                merge_environment(alias, other)
            if not is_read_only(other) and _place(settings_dict) in (_place(other), _place(as_written(other))):
                return alias
    return None


def mirror(settings_dict: MutableMapping[str, Any], original: str, theirs: Mapping[str, Any]) -> None:
    """Give a read-only alias what Django reads from its settings: the original's setup, and its test database."""
    setup = {option: value for option, value in _options(theirs).items() if option in {"compatibility", "collation"}}
    settings_dict["OPTIONS"] = {**setup, **_options(settings_dict)}
    settings_dict["TEST"] = {**settings_dict.get("TEST", {}), "MIRROR": original}


@contextmanager
def writable(connection: Any) -> Iterator[None]:
    """Let a Django connection write within the block, even if its alias is read-only."""
    settings_dict = connection.settings_dict
    if not is_read_only(settings_dict):
        yield
        return
    options = settings_dict["OPTIONS"]
    others = ";".join(each for each in options["init_command"].split(";") if not is_query_only(each))
    settings_dict["OPTIONS"] = {**options, "init_command": others}
    try:
        yield
    finally:
        settings_dict["OPTIONS"] = options
        connection.close()


def inherit(given: Given, original: str, theirs: Mapping[str, Any]) -> None:
    """Give a read-only alias the options that it leaves to its original, and report those that contradict."""
    for option, value in given.options.items():
        shared = (None, _options(theirs).get(option), _options(as_written(theirs)).get(option))
        if option not in OWN_OPTIONS and value not in shared:
            fault = f'differs from that of DATABASES["{original}"], whose node this read-only alias uses.'
            given.problem("E010", option, fault, "Give both the same value.")
    own = {option: given.option(option) for option in OWN_OPTIONS if given.option(option) is not None}
    given.options = {**_options(theirs), **own}


def _options(settings_dict: Mapping[str, Any]) -> Mapping[str, Any]:
    options = settings_dict.get("OPTIONS")
    return options if isinstance(options, Mapping) else {}


def _place(settings_dict: Mapping[str, Any]) -> object:
    """Return what identifies a database: its file, or else the cluster that it follows."""
    name = settings_dict.get("NAME")
    if name and isinstance(name, str | os.PathLike):
        return os.path.realpath(name)
    return [_options(settings_dict).get(option) for option in ("follows", "port_offset")]
