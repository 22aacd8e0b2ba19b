"""The table through which messages travel. Its ids put them in one order for all processes."""

import enum
from typing import NamedTuple

from ..backend.gateway import OwnTable


class Kind(enum.IntEnum):
    """The kind of a row, which determines the meaning of its ``target`` and ``detail``."""

    DIRECT = 1  # a message to a channel; `detail` identifies the message
    GROUP = 2  # a message to a group; `detail` identifies the message
    JOIN = 3  # the consumer's channel `detail` joins a group
    LEAVE = 4  # the consumer's channel `detail` leaves a group
    MEMBER = 5  # the named channel `detail` is in a group, and has taken its messages up to the id `taken`
    FLUSH = 6  # all processes forget their messages and groups


class Row(NamedTuple):
    """A row as a process reads it. ``expires`` is a log time in milliseconds."""

    id: int
    kind: int
    target: str
    detail: str
    expires: int
    body: bytes


NAME = "raftsqlite_channels"
TABLE = OwnTable(
    NAME,
    f"CREATE TABLE IF NOT EXISTS {NAME} (id INTEGER PRIMARY KEY AUTOINCREMENT, kind INTEGER NOT NULL,"
    " target TEXT NOT NULL, detail TEXT NOT NULL, expires INTEGER NOT NULL, taken INTEGER NOT NULL DEFAULT 0,"
    " body BLOB NOT NULL) STRICT",
    f"CREATE INDEX IF NOT EXISTS {NAME}_target ON {NAME} (target, kind)",
    f"CREATE INDEX IF NOT EXISTS {NAME}_expires ON {NAME} (expires)",
    f"CREATE UNIQUE INDEX IF NOT EXISTS {NAME}_member ON {NAME} (detail, target) WHERE kind = {Kind.MEMBER}",
)

# No write has a subquery, so that writes share log entries and need no write lease.
INSERT = f"INSERT INTO {NAME} (kind, target, detail, expires, body) VALUES (?, ?, ?, raftsqlite_time() + ?, ?)"
ADD_MEMBER = f"{INSERT} ON CONFLICT DO UPDATE SET expires = excluded.expires"
DISCARD_MEMBER = f"DELETE FROM {NAME} WHERE kind = {Kind.MEMBER} AND target = ? AND detail = ?"
# Makes a repeated write fail. Each sender has a MEMBER row without a group, whose `taken` is the number of its last
# write. A number that is not higher sets `taken` to NULL, which the column refuses.
ONCE = f"""INSERT INTO {NAME} (kind, target, detail, expires, taken, body)
    VALUES ({Kind.MEMBER}, '', ?, raftsqlite_time() + ?, ?, x'')
    ON CONFLICT DO UPDATE SET taken = iif(taken < excluded.taken, excluded.taken, NULL), expires = excluded.expires"""
PRUNE = f"DELETE FROM {NAME} WHERE expires < raftsqlite_time()"
CLEAR = f"DELETE FROM {NAME}"
TAKE_DIRECT = f"DELETE FROM {NAME} WHERE id = ?"
TAKE_AS_MEMBER = f"UPDATE {NAME} SET taken = ?1 WHERE id = ?2 AND taken < ?1"

NEWEST = f"""SELECT max((SELECT ifnull(max(id), 0) FROM {NAME}), ifnull(max(seq), 0))
    FROM sqlite_sequence WHERE name = '{NAME}'"""
AFTER = f"SELECT id, kind, target, detail, expires, body FROM {NAME} WHERE id > ? ORDER BY id"
MEMBERS = f"SELECT detail FROM {NAME} WHERE target = ? AND kind = {Kind.MEMBER}"
UNREAD = f"""SELECT count(*) FROM {NAME} WHERE target = ? AND kind = {Kind.DIRECT} AND expires > ?
    AND detail NOT IN (SELECT value FROM json_each(?))"""
NEXT = f"""
SELECT id, NULL, expires, body FROM {NAME} WHERE target = ?1 AND kind = {Kind.DIRECT} AND expires > ?2
UNION ALL
SELECT message.id, member.id, message.expires, message.body FROM {NAME} AS member JOIN {NAME} AS message
    ON message.target = member.target AND message.kind = {Kind.GROUP} AND message.id > max(member.id, member.taken)
WHERE member.kind = {Kind.MEMBER} AND member.detail = ?1 AND member.expires > ?2 AND message.expires > ?2
ORDER BY 1 LIMIT 1
"""
"""The next message of a named channel, with the id of the membership through which it comes, if any."""
