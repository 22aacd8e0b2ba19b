"""The table that decides a node's start, from its log, its database file, its settings and its peers.

This module does no I/O. :mod:`.situation` finds the four states, and :mod:`.refusals` has the messages.
docs/design/start.md repeats the rows.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import Enum, auto
from typing import NamedTuple


class Log(Enum):
    """What the node's folder says about its cluster."""

    EMPTY = auto()
    """There is no log, or it names no cluster. The disk is new, or it was lost."""
    LOST = auto()
    """As EMPTY, but the folder still lists other members."""
    UNMOUNTED = auto()
    """A deploy has finished on this machine, but the database and the node's folder are missing."""
    ALONE = auto()
    """The node is the only member, and there never was another."""
    LAST = auto()
    """The node is the only member, because the others were removed, or by `raft recover`."""
    GROWN = auto()
    """The node founded the cluster alone, perhaps after it had lost its disk, and others have joined."""
    MEMBER = auto()
    """The node is one of several founders or members, or is joining."""
    STOPPED = auto()
    """The node was removed, or has stopped serving because another cluster claims it."""
    OTHER_ADDRESS = auto()
    """The log belongs to a member with another address."""
    OTHER_FOUNDERS = auto()
    """The cluster has not had its first election, and the log lists other founders than the settings do."""


class File(Enum):
    """The state of the database file."""

    KEPT = auto()
    """It is new, or as the node left it."""
    TOUCHED = auto()
    """Another program had it open after the host was killed."""
    CHANGED = auto()
    """It was edited or replaced."""
    REBUILDABLE = auto()
    """It is missing, and the log has all of its content."""
    GONE = auto()
    """It is missing, and the log cannot rebuild it."""
    DAMAGED = auto()
    """SQLite cannot open it."""
    PLAIN = auto()
    """It has tables, and no node has written to it."""
    COPY = auto()
    """A node has written to it, but it came without that node's log."""


class Settings(Enum):
    """What the settings say about other nodes."""

    STANDALONE = auto()
    """They name no other node, and open no port."""
    SOLE = auto()
    """They name no other node, but others may join."""
    FOUNDERS = auto()
    """``peers`` lists others."""
    JOIN = auto()
    """``join`` lists members, or the members come from DNS."""
    FOLLOWS_OWN = auto()
    """The followed cluster once had only this machine as a voter."""
    FOLLOWS_FOUNDERS = auto()
    """The followed cluster has had no other member so far, and its ``peers`` lists others."""
    FOLLOWS_OTHER = auto()
    """This machine has joined the followed cluster, or is told to."""


class Caller(Enum):
    """Who has dialled this node as a member of their running cluster, and has authenticated."""

    SILENT = auto()
    """Nobody, as at every start. Silence proves nothing, so the rows for a start are safe without an answer."""
    SAME_CLUSTER = auto()
    """A member of the cluster that the log names."""
    OTHER_CLUSTER = auto()
    """A member of another cluster."""
    SUCCESSOR = auto()
    """The node that has replaced the log's cluster by `raft recover`."""
    CERTIFICATE = auto()
    """A node that the log does not list, and that has shown only a certificate. A removed node still has its own."""


class Course(Enum):
    """How a node goes on if it may start."""

    RUN = auto()
    """Take part as the log says. With an empty log, found or join a cluster as the settings say."""
    AWAIT_PEERS = auto()
    """Serve nothing until every node in ``peers`` has asked to join, which shows that they have no cluster."""
    ACCEPT = auto()
    """Trust the file, and give later members a copy of it."""
    ADOPT = auto()
    """Continue with the changed file, and keep the former log aside."""
    ADOPT_COPY = auto()
    """Begin a new log for the file."""
    REBUILD = auto()
    """Apply the whole log to a new file."""
    DISTRUST = auto()
    """Serve nothing until a healthy member's copy has replaced the file."""
    SET_ASIDE = auto()
    """Keep the file's content aside, and then go on as for DISTRUST."""


class Obstacle(Enum):
    """Why a node does not start, or stops serving."""

    OWN_CLUSTER = auto()
    CLAIMED = auto()
    LOG_LOST = auto()
    NO_DATA = auto()
    OTHER_ADDRESS = auto()
    OTHER_FOUNDERS = auto()
    FILE_GONE = auto()
    FILE_DAMAGED = auto()
    FILE_WITHOUT_LOG = auto()
    UNLOGGED_TABLES = auto()
    UNLISTED = auto()


class Situation(NamedTuple):
    """All that the decision depends on."""

    log: Log
    file: File
    settings: Settings
    peers: Caller = Caller.SILENT


class Row(NamedTuple):
    """The decision for each combination of these states. No two rows have a combination in common."""

    logs: Collection[Log]
    files: Collection[File]
    settings: Collection[Settings]
    peers: Collection[Caller]
    decision: Course | Obstacle

    def covers(self, situation: Situation) -> bool:
        """Return whether this row decides the situation."""
        log, file, settings, peers = situation
        return log in self.logs and file in self.files and settings in self.settings and peers in self.peers


_ANY_FILE = tuple(File)
_ANY_SETTINGS = tuple(Settings)
_SILENT = (Caller.SILENT,)
_NO_OTHERS = (Settings.STANDALONE, Settings.SOLE)
_OTHERS = tuple(each for each in Settings if each not in _NO_OTHERS)
_STAYS_ALONE = (*_NO_OTHERS, Settings.FOLLOWS_OWN)
_GROWS = (Settings.FOUNDERS, Settings.FOLLOWS_FOUNDERS)
_JOINS = (Settings.JOIN, Settings.FOLLOWS_OTHER)
_NO_LOG = (Log.EMPTY, Log.LOST)
_SEVERAL = (Log.GROWN, Log.MEMBER, Log.STOPPED)
_INTACT = (File.KEPT, File.PLAIN)


def _only_copy(log: Log, settings: Collection[Settings]) -> list[Row]:
    """Return the rows of a node that has no other member to compare its file with, or to copy from."""
    return [
        Row([log], _INTACT, settings, _SILENT, Course.RUN),
        Row([log], [File.TOUCHED], settings, _SILENT, Course.ACCEPT),
        Row([log], [File.CHANGED], settings, _SILENT, Course.ADOPT),
        Row([log], [File.REBUILDABLE], settings, _SILENT, Course.REBUILD),
        Row([log], [File.GONE], settings, _SILENT, Obstacle.FILE_GONE),
        Row([log], [File.DAMAGED], settings, _SILENT, Obstacle.FILE_DAMAGED),
    ]


def _one_of_several(logs: Collection[Log], settings: Collection[Settings]) -> list[Row]:
    """Return the rows of a node whose file must be the same as the other members'."""
    return [
        Row(logs, [File.KEPT, File.TOUCHED], settings, _SILENT, Course.RUN),
        Row(logs, [File.CHANGED, File.GONE], settings, _SILENT, Course.DISTRUST),
        Row(logs, [File.REBUILDABLE], settings, _SILENT, Course.REBUILD),
        Row(logs, [File.DAMAGED, File.COPY], settings, _SILENT, Course.SET_ASIDE),
        Row(logs, [File.PLAIN], settings, _SILENT, Obstacle.UNLOGGED_TABLES),
    ]


def _when_dialled(logs: Collection[Log], peers: Collection[Caller], decision: Course | Obstacle) -> Row:
    return Row(logs, [File.KEPT], _ANY_SETTINGS, peers, decision)


ROWS = (
    *_only_copy(Log.EMPTY, _NO_OTHERS),
    Row([Log.EMPTY], [File.COPY], [Settings.STANDALONE], _SILENT, Course.ADOPT_COPY),
    Row([Log.EMPTY], [File.COPY], [Settings.SOLE], _SILENT, Obstacle.FILE_WITHOUT_LOG),
    Row([Log.LOST], _ANY_FILE, _NO_OTHERS, _SILENT, Obstacle.LOG_LOST),
    *_one_of_several(_NO_LOG, _OTHERS),
    Row([Log.UNMOUNTED], [File.KEPT], [Settings.SOLE], _SILENT, Obstacle.NO_DATA),
    Row([Log.UNMOUNTED], [File.KEPT], [Settings.STANDALONE, *_OTHERS], _SILENT, Course.RUN),
    *_only_copy(Log.ALONE, _STAYS_ALONE),
    Row([Log.ALONE], _INTACT, _GROWS, _SILENT, Course.AWAIT_PEERS),
    Row([Log.ALONE], [each for each in File if each not in _INTACT], _GROWS, _SILENT, Obstacle.OWN_CLUSTER),
    Row([Log.ALONE], _ANY_FILE, _JOINS, _SILENT, Obstacle.OWN_CLUSTER),
    *_only_copy(Log.LAST, _ANY_SETTINGS),
    *_one_of_several(_SEVERAL, _ANY_SETTINGS),
    Row([Log.OTHER_ADDRESS], _ANY_FILE, _ANY_SETTINGS, _SILENT, Obstacle.OTHER_ADDRESS),
    Row([Log.OTHER_FOUNDERS], _ANY_FILE, _ANY_SETTINGS, _SILENT, Obstacle.OTHER_FOUNDERS),
    _when_dialled([Log.ALONE], [each for each in Caller if each is not Caller.SILENT], Obstacle.CLAIMED),
    _when_dialled([Log.GROWN], [Caller.OTHER_CLUSTER], Obstacle.CLAIMED),
    _when_dialled([Log.LAST, Log.GROWN, Log.MEMBER], [Caller.SUCCESSOR], Obstacle.CLAIMED),
    _when_dialled([Log.LAST, Log.GROWN, Log.MEMBER], [Caller.SAME_CLUSTER, Caller.CERTIFICATE], Course.RUN),
    _when_dialled([Log.LAST, Log.MEMBER], [Caller.OTHER_CLUSTER], Course.RUN),
)


def decide(situation: Situation) -> Course | Obstacle:
    """Return the decision of the row that covers the situation. Without such a row, refuse."""
    return next((row.decision for row in ROWS if row.covers(situation)), Obstacle.UNLISTED)
