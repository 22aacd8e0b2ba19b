"""The actions that staff can take in the admin: one table, whose rows become buttons."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from dataclasses import dataclass

from django.conf import settings
from django.db import connections

from ..backend.configuration import configure
from ..backend.configuration.following import with_followers
from ..backend.nodes import node_of
from ..core.node.status_types import MemberStatus, NodeStatus
from ..ops.backups.places import storage_place
from ..ops.backups.taking import BackupFailed, take_backup
from ..ops.machines import change_machine
from ..status import votes

logger = logging.getLogger("django_raftsqlite.admin")

BACKUP_STORAGE = "backups"
"""The alias in settings.STORAGES that the button puts backups into."""


class ActionFailed(Exception):
    """The action was not done; the text says why."""


@dataclass(frozen=True, slots=True)
class Action:
    """A button.

    - ``explains``: what will happen, for the confirmation page.
    - ``run(alias, subject, user)`` does it and returns a message. Raises ActionFailed or django.db.Error.
    - ``about``: with "member", each member for which ``offered(status, member)`` is true has a button, and the
      subject is its address. With "transaction", each transaction has one, and the subject is its id. Otherwise there
      is a single button, and the subject is "".
    - ``missing(alias)`` returns why the button cannot be used, or None.
    """

    name: str
    label: str
    explains: str
    run: Callable[[str, str, str], str]
    about: str = ""
    offered: Callable[[NodeStatus, MemberStatus], bool] = lambda _status, _member: True
    missing: Callable[[str], str | None] = lambda _alias: None
    grave: bool = False


def _verify(alias: str, *_: str) -> str:
    node = node_of(alias)
    with connections[alias].wrap_database_errors:
        node.backend().verify(timeout=node.config.timeout)
    return "The members are comparing their content; this page will show the result."


def _snapshot(alias: str, *_: str) -> str:
    node = node_of(alias)
    with connections[alias].wrap_database_errors:
        return node.backend().snapshot(timeout=node.config.timeout)


def _change(verb: str) -> Callable[[str, str, str], str]:
    def change(alias: str, member: str, _user: str) -> str:
        timeout = node_of(alias).config.timeout
        with connections[alias].wrap_database_errors:
            nodes = {each: node_of(each).backend() for each in with_followers(alias)}
            return "; ".join(change_machine(nodes, verb, member, learner=False, timeout=timeout))

    return change


def _end(alias: str, transaction: str, user: str) -> str:
    node = node_of(alias)
    with connections[alias].wrap_database_errors:
        who = f"{user} in the admin of {node.config.address}"
        return node.backend().end_transaction(transaction, who, timeout=node.config.timeout)


def _is_other_voter(status: NodeStatus, member: MemberStatus) -> bool:
    return bool(votes(member) and member["address"] != status["leader"] and member["reachable"])


def _no_storage(_alias: str) -> str | None:
    if BACKUP_STORAGE in settings.STORAGES:
        return None
    return f'settings.STORAGES has no "{BACKUP_STORAGE}", which is where backups would go.'


_backups: dict[str, threading.Thread] = {}
_mutex = threading.Lock()


def _backup(alias: str, *_: str) -> str:
    """Start a backup in a thread: a large database takes minutes, and a browser would not wait."""
    config = configure(alias, connections[alias].settings_dict).node

    def run() -> None:
        try:
            manifest = take_backup(alias, config, storage_place(BACKUP_STORAGE, alias))
            logger.info("the backup %s was taken", manifest.file)
        except BackupFailed as error:
            logger.error("the backup of %s was not taken: %s", alias, error)
        except Exception:
            logger.exception("the backup of %s was not taken", alias)
        finally:
            connections.close_all()

    with _mutex:
        running = _backups.get(alias)
        if running is not None and running.is_alive():
            raise ActionFailed("A backup is already in progress.")
        _backups[alias] = threading.Thread(target=run, name=f"raftsqlite-backup {alias}", daemon=True)
        _backups[alias].start()
    return "The backup has started. This page will show it when it is complete; a failure is logged."


ACTIONS: tuple[Action, ...] = (
    Action(
        "verify",
        "Verify",
        "All members compare their entire content, row by row, at the same log index, while they keep working. Each "
        "member reads its whole database, at low priority.",
        _verify,
    ),
    Action(
        "snapshot",
        "Snapshot",
        "The node that serves this page flushes its database file to disk and truncates its Raft log. This is not a "
        "backup, and it happens automatically as the log grows. A member that is down at the time may need a copy of "
        "the whole database when it returns.",
        _snapshot,
    ),
    Action(
        "backup",
        "Back up",
        f'A consistent copy of the database is saved in the storage "{BACKUP_STORAGE}". Reads and writes continue.',
        _backup,
        missing=_no_storage,
    ),
    Action(
        "transfer",
        "Make leader",
        "The current leader hands over to this member. Writes wait for a moment, and nothing is lost.",
        _change("transfer"),
        about="member",
        offered=_is_other_voter,
    ),
    Action(
        "remove",
        "Remove",
        "This node is removed from the cluster, whether it is running or not: it stops serving, and no longer counts "
        "towards the majority. Its machine also leaves the clusters that follow this one. You can add it again.",
        _change("remove"),
        about="member",
        offered=lambda status, _member: len(status["members"]) > 1,
        grave=True,
    ),
    Action(
        "end",
        "End",
        "The transaction is rolled back, and its program gets an error that names you.",
        _end,
        about="transaction",
        grave=True,
    ),
)
