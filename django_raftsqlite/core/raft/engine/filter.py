"""Validation and correction of the Raft messages that go to and come from pysyncobj.

pysyncobj's handlers trust any input, and the library's replies do not identify the request being answered. The filter
makes both safe (Raft paper section 5.3, thesis 9.6). The filter does no I/O, and only reads the member's state.

Except for ``higher_term``, ``timeout_now`` and the membership messages, every message is a request or a reply. A
request has a ``seq`` that is unique in the sender's lifetime, and a reply repeats that number as ``re``. Replies
carry the sender's term, except ``pong``, which only measures the round trip. A ``quiet`` append_entries carries only
the commit index, and is answered only by a member whose log does not match.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from ..members import ID_BYTES, MAX_ADDRESS_LENGTH, MAX_MEMBERS
from ..storage.log import MAX_ENTRY

if TYPE_CHECKING:
    from ..member.replica import Replica

Message = dict[str, Any]

_INT64 = 2**63


class ProtocolViolation(Exception):
    """A peer sent a message that no correct peer sends. The only consequence is that the connection is closed."""


def _is_int(value: object) -> bool:
    return type(value) is int and 0 <= value < _INT64


def _is_bool(value: object) -> bool:
    return type(value) is bool


def _is_list(value: object) -> bool:
    return type(value) in (list, tuple)


def _is_text(value: object) -> bool:
    return type(value) is str and len(value) <= 1000


def _is_address(value: object) -> bool:
    return type(value) is str and len(value) <= MAX_ADDRESS_LENGTH


def _is_addresses(value: object) -> bool:
    return isinstance(value, list | tuple) and len(value) <= MAX_MEMBERS and all(map(_is_address, value))


def _is_id(value: object) -> bool:
    return type(value) is bytes and len(value) in (0, ID_BYTES)


_Check = Callable[[object], bool]
_REQUEST: Mapping[str, _Check] = {"term": _is_int, "seq": _is_int}
_ANSWER: Mapping[str, _Check] = {"term": _is_int, "re": _is_int}
_ELECTION: Mapping[str, _Check] = {**_REQUEST, "last_log_index": _is_int, "last_log_term": _is_int}

_FIELDS: Mapping[str, Mapping[str, _Check]] = {
    "append_entries": {
        **_REQUEST,
        "commit_index": _is_int,
        "prevLogIdx": _is_int,
        "prevLogTerm": _is_int,
        "entries": _is_list,
        "quiet": _is_bool,
    },
    "next_node_idx": {**_ANSWER, "next_node_idx": _is_int, "reset": _is_bool, "success": _is_bool},
    "request_vote": {**_ELECTION, "transfer": _is_bool},
    "response_vote": _ANSWER,
    "pre_vote": _ELECTION,
    "pre_vote_reply": _ANSWER,
    "probe": _REQUEST,
    "probe_reply": _ANSWER,
    "ping": {"seq": _is_int},
    "pong": {"re": _is_int},
    "timeout_now": {"term": _is_int},
    "higher_term": {"term": _is_int},
    "join": {"again": _is_bool, "learner": _is_bool},
    "join_reply": {
        "index": _is_int,
        "leader": _is_address,
        "refused": _is_text,
        "cluster": _is_id,
        "members": _is_addresses,
    },
    "not_member": {"index": _is_int, "id": _is_id},
}

ANSWERS = frozenset(kind for kind, fields in _FIELDS.items() if "re" in fields)
REQUESTS = frozenset(kind for kind, fields in _FIELDS.items() if "seq" in fields)
ADMISSION = frozenset({"join", "join_reply", "not_member"})
"""The message types about membership: the only ones exchanged with a node that may belong to another cluster."""
PROMISES = frozenset({"next_node_idx", "request_vote", "response_vote"})
"""The message types that may be sent only after all of the member's log writes are on disk."""


def validated(message: Mapping[str, Any]) -> Message:
    """Return a validated copy of a received message, with the entries as tuples.

    Raises ProtocolViolation unless the type is known and the message has exactly that type's fields, with the right
    types and sizes. This keeps a peer from triggering pysyncobj's unused features, for example with a ``serialized``
    or ``transmission`` field or an ``apply_command`` message.
    """
    kind = message.get("type")
    fields = _FIELDS.get(kind) if isinstance(kind, str) else None
    if fields is None:
        raise ProtocolViolation(f"unknown message type {kind!r:.40}")
    if len(message) != len(fields) + 1:
        raise ProtocolViolation(f"{kind}: unexpected or missing fields")
    for name, check in fields.items():
        if not check(message.get(name)):
            raise ProtocolViolation(f"{kind}: {name} is not valid")
    result = dict(message)
    if kind == "append_entries":
        result["entries"] = _entries(message)
    return result


def _entries(message: Mapping[str, Any]) -> list[tuple[bytes, int, int]]:
    """Return the entries of an append_entries. Raises ProtocolViolation unless they form a valid stretch of a log."""
    result: list[tuple[bytes, int, int]] = []
    index = message["prevLogIdx"]
    term = message["prevLogTerm"]
    if index < 1 or term > message["term"]:
        raise ProtocolViolation("append_entries: the previous entry's index or term is not valid")
    if message["quiet"] and message["entries"]:
        raise ProtocolViolation("append_entries: a message with entries must request an answer")
    for entry in message["entries"]:
        if not (_is_list(entry) and len(entry) == 3):
            raise ProtocolViolation("append_entries: an entry is not valid")
        command, entry_index, entry_term = entry
        if type(command) is not bytes or not 1 <= len(command) <= MAX_ENTRY + 1:
            raise ProtocolViolation("append_entries: a command is not valid")
        if not (_is_int(entry_index) and entry_index == index + 1):
            raise ProtocolViolation("append_entries: the entries are not contiguous")
        if not (_is_int(entry_term) and term <= entry_term <= message["term"]):
            raise ProtocolViolation("append_entries: the terms of the entries are not in order")
        result.append((command, entry_index, entry_term))
        index = entry_index
        term = entry_term
    return result


class Filter:
    """Drops or corrects the Raft messages that pysyncobj would mishandle, and completes outgoing messages.

    Incoming messages must already be validated, and belong to the peer's current session. The filter remembers which
    peers voted in this term, so that no vote counts twice. A peer whose log does not match makes the leader go back
    to an earlier index (a reset). The filter remembers which requests preceded each peer's last reset, so that late
    replies to those requests cause no further reset.
    """

    def __init__(self) -> None:
        self._voters: set[str] = set()
        self._voters_term = -1
        self._reset_floor: dict[str, int] = {}

    def incoming(self, peer: str, message: Message, state: Replica) -> Message | None:
        """Return the message in a form that is safe for pysyncobj, or None to drop it. Raises ProtocolViolation."""
        match message["type"]:
            case "append_entries":
                return self._append_entries(peer, message, state)
            case "next_node_idx":
                return self._next_node_idx(peer, message, state)
            case "request_vote":
                # Leader stickiness (Raft thesis 4.2.3), unless the leader requested the election.
                return None if state.leader_alive and not message["transfer"] else message
            case "response_vote":
                return self._response_vote(peer, message, state)
            case _:
                return message

    def _append_entries(self, peer: str, message: Message, state: Replica) -> Message | None:
        if message["term"] < state.term:
            return None
        if message["term"] == state.term and (state.is_leader or state.leader not in (None, peer)):
            raise ProtocolViolation(f"append_entries: a second leader in term {state.term}")
        message = _without_what_is_held(message, state)
        # Commit only entries that this message has verified against the leader's log.
        verified = message["prevLogIdx"] + len(message["entries"])
        message["commit_index"] = min(message["commit_index"], verified)
        return message

    def _next_node_idx(self, peer: str, message: Message, state: Replica) -> Message | None:
        if not state.is_leader or message["term"] != state.term:
            return None  # The reply belongs to an earlier leadership.
        if message["success"] and message["next_node_idx"] - 1 > state.last_index:
            raise ProtocolViolation(f"next_node_idx: acknowledges entry {message['next_node_idx'] - 1}, never sent")
        if message["reset"]:
            if message["re"] <= self._reset_floor.get(peer, 0):
                message["reset"] = False  # The reply answers a request sent before the previous reset.
            else:
                self._reset_floor[peer] = state.seq
        # Keep the index above the entries on the peer's disk, and within this log.
        message["next_node_idx"] = max(
            min(message["next_node_idx"], state.last_index + 1), state.match(peer) + 1 if message["reset"] else 1
        )
        return message

    def _response_vote(self, peer: str, message: Message, state: Replica) -> Message | None:
        """Return the message if it is the peer's first vote in the current term, or else None."""
        if message["term"] != state.term:
            return None
        if self._voters_term != state.term:
            self._voters_term = state.term
            self._voters = set()
        if peer in self._voters:
            return None
        self._voters.add(peer)
        return message

    def outgoing(self, message: Message, state: Replica, *, transfer: bool) -> Message:
        """Add the fields that pysyncobj's outgoing message lacks, such as a reply's term, and return the message.

        ``transfer`` marks a vote request as part of a leadership transfer, so that voters accept the request although
        a leader exists.
        """
        match message["type"]:
            case "next_node_idx":
                message["term"] = state.term
                if message["reset"] and message["next_node_idx"] <= state.last_index:
                    # The logs agree up to the commit index. Go back there in one step, instead of one index per round
                    # trip.
                    message["next_node_idx"] = min(message["next_node_idx"], state.commit_index + 1)
            case "request_vote":
                message["transfer"] = transfer
            case "response_vote" | "timeout_now":
                pass
            case kind:
                raise AssertionError(f"pysyncobj wants to send {kind!r}, which is not in use")
        return message


def _without_what_is_held(message: Message, state: Replica) -> Message:
    """Return an append_entries without the leading entries that this log already holds.

    pysyncobj would treat such an overlap as a reason to truncate. Skipping is safe: if the previous entry
    matches, equal index and term mean equal logs up to that entry (Log Matching, Raft paper section 5.3), and every
    leader's log has all entries up to the commit index (Leader Completeness).
    """
    _without_what_was_compacted(message, state)
    prev = message["prevLogIdx"]
    entries = message["entries"]
    if prev >= state.last_index or state.term_at(prev) != message["prevLogTerm"]:
        return message
    held = 0
    for _, index, term in entries:
        if state.term_at(index) != term:
            break
        held += 1
    if held:
        prev += held
        message["prevLogIdx"] = prev
        message["prevLogTerm"] = state.term_at(prev)
        message["entries"] = entries = entries[held:]
    if not entries and prev < state.commit_index:
        message["prevLogIdx"] = state.commit_index
        message["prevLogTerm"] = state.term_at(state.commit_index)
    return message


def _without_what_was_compacted(message: Message, state: Replica) -> None:
    """Remove from an append_entries the leading entries that this member has already truncated from its log.

    The message then continues from the log's first entry. If the message ends before that entry, the message becomes
    an empty one at the commit index. Truncated entries are committed, so every leader has the same ones (Leader
    Completeness), and no comparison is needed.
    """
    first = state.first_index
    prev = message["prevLogIdx"]
    entries = message["entries"]
    if prev >= first:
        return
    skipped = entries[: first - prev]
    rest = entries[first - prev :]
    if prev + len(skipped) < first:
        message["prevLogIdx"] = state.commit_index
        message["prevLogTerm"] = state.term_at(state.commit_index)
        message["entries"] = []
        return
    if skipped[-1][2] != state.term_at(first):
        raise ProtocolViolation(f"append_entries: entry {first} differs from the one that is committed here")
    message["prevLogIdx"] = first
    message["prevLogTerm"] = skipped[-1][2]
    message["entries"] = rest
