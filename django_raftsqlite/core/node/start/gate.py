"""The lookups in :mod:`.table`: before a node opens its file, when it opens its log, and when a peer dials it."""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext

from ...exceptions import OperationalError
from ...raft.net.handshake import Hello
from ...raft.storage.log import RaftLog
from ..api import NodeConfig
from ..integrity.note import FileNote
from .adoption import open_log
from .refusals import explain
from .situation import Follows, is_unmounted, log_state, named_peers, peers_state, settings_state
from .table import Course, File, Obstacle, Situation, decide


def stored_log(config: NodeConfig) -> AbstractContextManager[RaftLog | None]:
    """Open the log of a node that does not run, or give None if it has none. Raises OperationalError."""
    return open_log(config) if (config.folder / "log.sqlite3").exists() else nullcontext()


def course_for(config: NodeConfig, log: RaftLog | None, file: File, detail: str = "") -> Course:
    """Return how the node starts with this log and file. Raises OperationalError if it may not."""
    situation = Situation(log_state(config, log), file, settings_state(config))
    decision = decide(situation)
    if isinstance(decision, Obstacle):
        raise OperationalError(explain(decision, situation, config, log, detail))
    return decision


def check_before_folder(config: NodeConfig) -> None:
    """Raise OperationalError if a deployed machine has lost its data, and may not start without it.

    Call this before the node's folder is created, since the missing folder is the sign of the loss. A cluster that
    follows another, such as the cache's, may have been added since the first deploy, and so may rightly have no
    folder. The files of the followed cluster are checked instead.
    """
    first = config.discovery.config if isinstance(config.discovery, Follows) else config
    if is_unmounted(first):
        course_for(first, None, File.KEPT)


class TableGate:
    """The Raft driver's :class:`~django_raftsqlite.core.raft.driver.Gate`, which decides by the table.

    The database file has already been checked when the driver asks, so the file always counts as ``File.KEPT``.
    """

    def __init__(self, config: NodeConfig, note: FileNote) -> None:
        self._config = config
        self._note = note

    def admit(self, log: RaftLog) -> frozenset[str]:
        if course_for(self._config, log, File.KEPT) is not Course.AWAIT_PEERS:
            return frozenset()
        self._note.set_new(True)  # so that local reads wait for a leader too
        return named_peers(self._config)

    def reason_to_yield(self, log: RaftLog, hello: Hello) -> str | None:
        config = self._config
        peers = peers_state(config, log, hello)
        situation = Situation(log_state(config, log), File.KEPT, settings_state(config), peers)
        decision = decide(situation)
        return explain(decision, situation, config, log, hello.source) if isinstance(decision, Obstacle) else None
