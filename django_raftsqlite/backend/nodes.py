"""The aliases that use this backend, and their nodes."""

from __future__ import annotations

from contextlib import suppress

from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from ..core.node.process import ProcessNode
from ..core.node.registry import open_node
from .configuration import configure
from .configuration.engines import is_ours
from .configuration.environment import merge_environment
from .configuration.read_only import original_of


def node_of(using: str) -> ProcessNode:
    """Return this process's node for an alias. Raises ValueError or ImproperlyConfigured."""
    settings_dict = connections[using].settings_dict
    if not is_ours(settings_dict["ENGINE"]):
        raise ValueError(f"database {using!r} has the ENGINE {settings_dict['ENGINE']!r}: it has no node")
    return open_node(configure(using, settings_dict).node)


def aliases_and_mirrors() -> list[str]:
    """Return the aliases that use this backend, in the order of DATABASES."""
    return [alias for alias, each in connections.settings.items() if is_ours(each["ENGINE"])]


def aliases() -> list[str]:
    """Return :func:`aliases_and_mirrors`, except the read-only ones that use another's node."""
    return [alias for alias in aliases_and_mirrors() if original(alias) is None]


def original(alias: str) -> str | None:
    """Return the alias whose node a read-only alias of this backend uses, if any."""
    with suppress(ImproperlyConfigured):  # reported when the alias is used or checked
        merge_environment(alias, connections.settings[alias])
    return original_of(connections.settings[alias])
