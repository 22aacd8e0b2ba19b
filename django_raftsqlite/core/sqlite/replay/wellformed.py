"""Validation of the items that another process submits, before the items enter the log.

An item that cannot be decoded would stop every node, both immediately and at each restart.
"""

from __future__ import annotations

from collections.abc import Iterable

from ..entry import Item, ItemKind, LoggedTransaction, RequestId, decode_transaction, without_seen
from ..errors import MalformedEntry
from ..sql.pragmas import STATE
from .locks import decode_lock_request
from .parts import Part, Parted, decode_part, decode_parted
from .restoring import decode_restore

_NAMES = frozenset({ItemKind.OPEN_ORIGIN, ItemKind.CLOSE_ORIGIN, ItemKind.VERIFY, ItemKind.CLAIM_BACKUP})
_VALUES = (type(None), int, float, str, bytes)
_LARGEST = 2**63


def check_item(kind: ItemKind, payload: object, name: object, solo: object) -> None:
    """Raise ValueError if a log item submitted by another process is malformed.

    ``name`` is the request id (24 bytes) that the payload must contain, and ``solo`` says whether the item needs a
    log entry to itself. The SQL is not examined, because a process that may send requests may run any SQL.
    """
    if type(payload) is not bytes:
        raise ValueError("an item's payload must be bytes")
    if kind in _NAMES:
        if len(payload) != 16:
            raise ValueError(f"the payload of {kind.name} must have 16 bytes")
        return
    if type(name) is not bytes or type(solo) is not bool:
        raise ValueError("a request's id must be bytes, and its solo flag a boolean")
    try:
        request = _request(kind, payload, solo)
        _check_request(request)
    except (MalformedEntry, TypeError) as error:
        raise ValueError(str(error)) from error
    if request.to_bytes() != name:
        raise ValueError("a request's id differs from the id in its payload")


def _request(kind: ItemKind, payload: bytes, solo: bool) -> RequestId:
    """Decode and validate a request's payload according to its kind, and return the request id. Raises ValueError."""
    item, _ = without_seen(Item(kind, payload))
    payload = item.payload
    match item.kind:
        case ItemKind.TRANSACTION:
            transaction = decode_transaction(payload)
            _check_transaction(transaction)
            return transaction.request
        case ItemKind.PART:
            part: Part = decode_part(payload)
            _check_numbers((part.low_water, part.sequence, part.number))
            if type(part.data) is not bytes:
                raise ValueError("a part must be bytes")
            return part.request
        case ItemKind.PARTED_TRANSACTION:
            parted: Parted = decode_parted(payload)
            _check_numbers((parted.low_water, parted.size, parted.pieces))
            if type(parted.sha256) is not bytes:
                raise ValueError("a hash must be bytes")
            return parted.request
        case ItemKind.RESTORE:
            if not solo:
                raise ValueError("a restore must be alone in its log entry")
            return decode_restore(payload).request
        case ItemKind.LOCK:
            if solo:
                raise ValueError("a lock request must not have the solo flag")
            return decode_lock_request(payload).request
    raise ValueError(f"only the leader may propose {kind.name}")


def _check_numbers(numbers: Iterable[object]) -> None:
    if any(type(number) is not int or not 0 <= number < _LARGEST for number in numbers):
        raise ValueError("a number is out of range")


def _check_request(request: RequestId) -> None:
    if type(request.origin) is not bytes or len(request.origin) != 16:
        raise ValueError("an origin must have 16 bytes")
    _check_numbers((request.sequence,))


def _check_transaction(transaction: LoggedTransaction) -> None:
    _check_numbers((transaction.low_water,))
    base = transaction.base
    pragmas = transaction.pragmas
    if base is not None:
        _check_numbers((base.version,))
        if (type(base.lineage), type(base.last)) != (bytes, bytes):
            raise ValueError("a base's lineage and last request must be bytes")
    if type(pragmas) is not dict or any(
        name not in STATE or type(value) is not int or not 0 <= value < _LARGEST for name, value in pragmas.items()
    ):
        raise ValueError("a pragma is unknown or has an invalid value")
    if transaction.definitions is not None:
        _check_numbers((transaction.definitions,))
    _check_locks(transaction)
    if type(transaction.solo) is not bool:
        raise ValueError("a transaction's solo flag must be a boolean")
    _check_statements(transaction)


def _check_statements(transaction: LoggedTransaction) -> None:
    for sql, parameters, clock, seed, expect, counts in transaction.statements:
        if type(sql) is not str or type(clock) is not int or type(seed) is not int:
            raise ValueError("a statement's SQL must be text, and its clock and seed integers")
        if not -_LARGEST <= clock < _LARGEST or not 0 <= seed < _LARGEST:
            raise ValueError("a clock or a seed is out of range")
        if expect is not None and type(expect) is not bytes:
            raise ValueError("the digest of a statement's result must be bytes")
        if counts is not None and any(type(n) is not int or not -_LARGEST <= n < _LARGEST for n in counts):
            raise ValueError("a connection's counters must be 64-bit integers")
        _check_parameters(parameters)


def _check_locks(transaction: LoggedTransaction) -> None:
    for fence in transaction.fences:
        if type(fence.name) is not str:
            raise ValueError("a lock's name must be text")
        _check_numbers((fence.token,))
    if transaction.row_claim is not None and [*map(type, transaction.row_claim)] != [str, bool]:
        raise ValueError("a claim on row locks must be a transaction's id and a boolean")
    if (expected := transaction.preconditions) is not None:
        _check_numbers((expected.since, expected.definitions))
        for table, _, select, keys, *_ in expected.tables:
            if {type(expected.owner), type(table), type(select)} != {str} or not select.startswith("SELECT "):
                raise ValueError("a write set must name its owner and its tables, and find its rows by a SELECT")
            for key in keys:
                _check_parameters(key if type(key) in {list, tuple} else "")


def _check_parameters(parameters: object) -> None:
    if parameters is None:
        return
    if isinstance(parameters, dict):
        if not all(type(name) is str for name in parameters):
            raise ValueError("a parameter's name must be text")
        values: Iterable[object] = parameters.values()
    elif isinstance(parameters, list):
        values = parameters
    else:
        raise ValueError("parameters must be a list or a dictionary")
    for value in values:
        if not isinstance(value, _VALUES) or (isinstance(value, int) and not -_LARGEST <= value < _LARGEST):
            raise ValueError("a parameter is not a SQLite value")
