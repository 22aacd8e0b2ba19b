"""The databases of a site that its replication or its backups leave out, by the settings and the local files."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

import apsw
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections

from ...backend.configuration import configure
from ...backend.configuration.purposes import holds_cache, holds_files, only_caches
from ...backend.gateway import is_standalone_beside_cluster
from ...backend.nodes import aliases
from ...core.node.api import NodeConfig
from ..backups.ownership import owner_of


class Gap(NamedTuple):
    """What is wrong with a database, and the ``advice`` for it.

    ``excused_by_backups`` means that its settings turn the archive off on purpose, so that a recent backup suffices.
    """

    alias: str
    text: str
    advice: str
    excused_by_backups: bool = False


def uncovered() -> Iterator[Gap]:
    """Yield the databases that are standalone beside a cluster, or have no archive beside one that has."""
    configs = {}
    for alias in aliases():
        with suppress(ImproperlyConfigured):  # the checks of DATABASES report this
            configs[alias] = configure(alias, connections.settings[alias]).node
    archived = [alias for alias, config in configs.items() if config.archive is not None]
    for alias, config in configs.items():
        serves = "uploaded files" if holds_files(alias) else "cache" if holds_cache(alias) else None
        if serves and DEFAULT_DB_ALIAS in configs and is_standalone_beside_cluster(alias):
            yield Gap(
                alias,
                f"The database {alias} is standalone, so each machine has its own {serves}.",
                'Set its OPTIONS to {"follows": "default"}; add a "port_offset" if another database follows too.',
            )
        elif archived and config.archive is None and not only_caches(alias) and _has_data(alias, config):
            yield Gap(
                alias,
                f"The database {alias} has data and no archive, so the nightly backup leaves it out.",
                f'Give it the OPTIONS["archive"] of {archived[0]}.',
                connections.settings[alias]["OPTIONS"].get("archive") is False,
            )


def _has_data(alias: str, config: NodeConfig) -> bool:
    try:
        return not owner_of(config, alias).empty
    except (apsw.Error, OSError):  # a file that this user cannot read may well have data
        return True
