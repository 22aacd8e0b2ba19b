"""The aliases that use this backend, and their nodes."""

from __future__ import annotations

from django.db import connections

from ..core.node.process import ProcessNode
from ..core.node.registry import open_node
from .configuration import configure
from .configuration.engines import is_ours


def node_of(using: str) -> ProcessNode:
    """Return this process's node for an alias. Raises ValueError or ImproperlyConfigured."""
    settings_dict = connections[using].settings_dict
    if not is_ours(settings_dict["ENGINE"]):
        raise ValueError(f"database {using!r} has the ENGINE {settings_dict['ENGINE']!r}: it has no node")
    return open_node(configure(using, settings_dict).node)


def aliases() -> list[str]:
    """Return the aliases that use this backend, in the order of DATABASES."""
    return [alias for alias, each in connections.settings.items() if is_ours(each["ENGINE"])]
