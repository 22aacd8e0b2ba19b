"""A file that records which SQLite has built the database's indexes.

A node that starts with another SQLite rebuilds the indexes whose entries SQLite computes.
"""

from __future__ import annotations

import logging
from contextlib import suppress

import apsw

from ...common import files
from ...exceptions import OperationalError
from ...sqlite.determinism.capabilities import mathematics
from ...sqlite.replay import indexes
from ...sqlite.replay.machine import StateMachine
from ..api import NodeConfig

logger = logging.getLogger("django_raftsqlite.node")

NAME = "indexes.txt"
UNKNOWN = "another program"


def forget(config: NodeConfig) -> None:
    """Record that it is unknown which SQLite has built the indexes, so that a start rebuilds them. Raises OSError."""
    _write(config, UNKNOWN)


def rebuild_if_needed(config: NodeConfig, machine: StateMachine, build: str, *, alone: bool, suspect: bool) -> None:
    """Rebuild the computed indexes of a starting node, unless its SQLite, which is ``build``, has built them.

    ``alone`` means that the cluster has no other member. A ``suspect`` file stays as it is, since a copy will replace
    it. Closes the machine if it raises OperationalError.
    """
    noted = _read(config)
    wanted = f"{build} {mathematics()}"
    if noted == wanted and machine.applied_index > 0:
        return
    # Without a note, the file comes from a release before 0.11.0. Its cluster rebuilds when it moves to protocol 11.
    is_due = noted is not None or alone or indexes.may_rebuild(machine.state, build)
    try:
        if is_due and not suspect and indexes.computed_indexes(machine.file.connection):
            _rebuild(config, machine)
    except (apsw.CorruptError, apsw.NotADBError) as error:  # the node deals with damage when it runs
        logger.error("node %s: the indexes of %s cannot be rebuilt: %s", config.address, config.name, error)
        return
    except (apsw.Error, OSError, indexes.UnfitRows) as error:
        machine.close()
        raise OperationalError(f"{config.name} needs new indexes for SQLite {build}, but {error}") from error
    with suppress(OSError):  # the next start then rebuilds again
        _write(config, UNKNOWN if suspect else wanted)


def _rebuild(config: NodeConfig, machine: StateMachine) -> None:
    logger.info("node %s rebuilds the indexes of %s for its SQLite", config.address, config.name)
    # Clear the note first. After a crash, the former SQLite may be installed again, and must not trust these indexes.
    forget(config)
    machine.replacer.rebuild_indexes()


def _read(config: NodeConfig) -> str | None:
    try:
        return (config.folder / NAME).read_text()
    except FileNotFoundError:
        return None
    except (OSError, ValueError):
        return UNKNOWN


def _write(config: NodeConfig, text: str) -> None:
    files.put(config.folder / NAME, text, durable=config.durable, mode=config.mode)
    if config.durable:
        files.sync(config.folder)
