"""Parses a request's parameters, statements and values, in rqlite's format."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields
from typing import Any, Literal, NamedTuple

from ..backend.gateway import SeenState, SQLiteValue
from ..core.common.decoding import NotUtf8, decode
from ..core.sqlite.text import statements, tokens, traits, without_comments
from .limits import MOST_LISTS, MOST_STATEMENTS

_UNITS = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "μs": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0}
_PART = re.compile(r"(\d+(?:\.\d*)?|\.\d+)(ns|us|µs|μs|ms|s|m|h)", re.ASCII)
_BLOB = re.compile(r"(?: \s*)?[xX]'([0-9a-fA-F]*+)'\s*")
_HALF = re.compile("[\ud800-\udfff]")

_READS = frozenset({"SELECT", "VALUES", "EXPLAIN", "PRAGMA"})
_MARKER = "raftsqlite:"
"""Marks the SQL comments by which the backend asks the driver for locks.

A client must not ask for those, so all comments are removed from a client's SQL that contains the marker.
"""


class BadRequest(Exception):
    """The request is invalid. The message says why, and ``status`` is the response's status code."""

    def __init__(self, text: str, *, status: int = 400) -> None:
        super().__init__(text)
        self.status = status


class ClientStatement(NamedTuple):
    """SQL text with its positional or named values, if any."""

    sql: str
    values: tuple[SQLiteValue, ...] | dict[str, SQLiteValue] = ()


@dataclass(frozen=True, slots=True)
class Options:
    """The parameters of a request's URL. Times are in seconds, and each flag has its parameter's name.

    ``level`` is the read level; "auto" means "local" on a learner, and "leader" elsewhere. ``freshness`` is the
    greatest age of a local read, or None for any age. ``longest`` is the client's time limit for its statements, and
    ``ttl`` is a key's lifetime. ``seen`` comes from the client's session token. ``errors`` is "v1" or "v2" for
    only one form of a statement's error.
    """

    level: Literal["local", "leader", "auto"] = "leader"
    freshness: float | None = None
    transaction: bool = False
    timings: bool = False
    pretty: bool = False
    associative: bool = False
    blob_array: bool = False
    qualify_columns: bool = False
    queue: bool = False
    wait: bool = False
    raft_index: bool = False
    timeout: float | None = None
    longest: float | None = None
    ttl: float | None = None
    seen: SeenState | None = None
    errors: str = ""


def parse_options(query: Mapping[str, str]) -> Options:
    """Parse a query string. A flag is true if it is present, whatever its value. Raises BadRequest."""
    freshness = _duration(query, "freshness")
    if freshness is None and "freshness_strict" in query:
        raise BadRequest("freshness_strict requires freshness")
    _duration(query, "linearizable_timeout")
    levels: dict[str, Literal["local", "auto"]] = {"none": "local", "auto": "auto"}
    flags: dict[str, Any] = {each.name: each.name in query for each in fields(Options) if each.default is False}
    return Options(
        level=levels.get(query.get("level", "").lower(), "leader"),
        freshness=freshness,
        timeout=_duration(query, "timeout"),
        longest=_duration(query, "db_timeout"),
        ttl=_ttl(query),
        errors=query.get("errors", "").lower(),
        **flags,
    )


def _ttl(query: Mapping[str, str]) -> float | None:
    """Parse `ttl` as seconds or a duration. Zero is kept and refused later, since it must not mean "forever"."""
    if "ttl" not in query:
        return None
    try:
        return float(query["ttl"])
    except ValueError:
        return _duration(query, "ttl") or 0.0


def _duration(query: Mapping[str, str], name: str) -> float | None:
    """Parse a duration in Go's format (`250ms`, `1m30s`). Return None if it is missing or 0."""
    text = query.get(name, "0")
    if text == "0":
        return None
    found = _PART.findall(text)
    if not found or "".join(map("".join, found)) != text:
        raise BadRequest(f"{name} is not a valid duration")
    return sum(float(number) * _UNITS[unit] for number, unit in found) or None


def parse_statements(body: bytes, content_type: str, *, may_be_empty: bool = False) -> list[ClientStatement]:
    """Parse a body: a JSON list of statements, each alone or in a list with its values, or plain SQL text.

    Raises BadRequest.
    """
    if content_type.partition(";")[0].strip().lower() == "text/plain":
        try:
            return [checked(ClientStatement(decode(body)))]
        except NotUtf8 as error:
            raise BadRequest(f"the body cannot be read: {error}") from None
    if body.count(b"[") + body.count(b"{") > MOST_LISTS:
        raise BadRequest(f"there are more than {MOST_LISTS} lists and objects: send them in several requests")
    try:
        found = json.loads(body, parse_constant=_refuse_constant)
    except json.JSONDecodeError as error:
        raise BadRequest(f"invalid JSON body: line {error.lineno}, column {error.colno}: {error.msg}") from None
    except (ValueError, RecursionError):
        raise BadRequest("invalid JSON body") from None
    if not isinstance(found, list):
        raise BadRequest("invalid request")
    if not (found or may_be_empty):
        raise BadRequest("no statements")
    if len(found) > MOST_STATEMENTS:
        raise BadRequest(f"there are more than {MOST_STATEMENTS} statements: send them in several requests")
    return [checked(_statement(each)) for each in found]


def checked(asked: ClientStatement) -> ClientStatement:
    """Check that SQLite can accept a statement's text, and return the statement. Raises BadRequest."""
    if "\0" in asked.sql or _HALF.search(asked.sql):
        raise BadRequest("a statement contains a null character or half of a surrogate pair: use parameters for data")
    return asked


def _refuse_constant(name: str) -> None:
    raise ValueError(f"{name} is not JSON")


def _statement(found: Any) -> ClientStatement:
    if isinstance(found, str):
        return ClientStatement(found)
    if not isinstance(found, list) or not found or not isinstance(found[0], str):
        raise BadRequest("invalid request")
    sql, *values = found
    if not any(isinstance(value, dict) for value in values):
        return ClientStatement(sql, tuple(map(_value, values)))
    named: dict[str, SQLiteValue] = {}
    for value in values:
        if not isinstance(value, dict):
            raise BadRequest("a statement cannot mix positional and named values")
        named |= {name: _value(each) for name, each in value.items()}
    return ClientStatement(sql, named)


def _value(value: Any) -> SQLiteValue:
    """Convert a JSON value for SQLite. Lists of byte values and texts such as `x'00ff'` become BLOBs."""
    match value:
        case bool():
            return int(value)
        case int() if not -(2**63) <= value < 2**63:  # as a literal of SQL: what does not fit 64 bits is a real
            try:
                return float(value)
            except OverflowError:
                raise BadRequest("a number is out of range") from None
        case str():
            blob = _BLOB.fullmatch(value)
            return bytes.fromhex(blob[1]) if blob and len(blob[1]) % 2 == 0 else value
        case list():
            try:
                return bytes(value)
            except (TypeError, ValueError):
                raise BadRequest(
                    "unsupported type: a list stands for a BLOB and must hold numbers from 0 to 255"
                ) from None
        case dict():
            raise BadRequest("unsupported type: an object within an object")
    number: float | None = value
    return number


class Unit(NamedTuple):
    """One SQL text of a request: its statements, their values, and whether they only read."""

    parts: tuple[str, ...]
    values: Any
    reads: bool

    @property
    def unbounded(self) -> bool:
        """Whether the unit may run or return rows without end. Only a transaction can be interrupted."""
        return self.reads or any(map(is_unbounded, self.parts))


def is_unbounded(sql: str) -> bool:
    """Return whether a statement may run, or return rows, without end."""
    words = {"SELECT"} if traits(sql).insert else {"SELECT", "RETURNING"}
    upper = sql.upper()
    return any(word in upper for word in words) and any(token.text.upper() in words for token in tokens(sql))


def units_of(asked: Sequence[ClientStatement]) -> list[Unit]:
    """Split the client's texts into statements, and leave out empty texts."""
    found = []
    for sql, values in asked:
        parts = tuple(statements(without_comments(sql) if _MARKER in sql else sql))
        if parts:
            found.append(Unit(parts, values, all(traits(part).verb in _READS for part in parts)))
    return found
