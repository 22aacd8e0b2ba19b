"""The conversion of values: adapters and checks for parameters, and converters for results by declared type."""

from __future__ import annotations

import contextlib
import datetime
import decimal
import re
import sqlite3
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from ..exceptions import ProgrammingError
from ..sqlite.entry import Row, SQLiteValue

Adapter = Callable[[Any], Any]
Converter = Callable[[Any], Any]
Columns = tuple[tuple[str, str | None], ...]
Description = tuple[tuple[str, None, None, None, None, None, None], ...]
RowsConverter = Callable[[list[Row]], Iterable[tuple[Any, ...]]]

# PEP 249's constructors and type objects. SQLite's columns have no fixed type, so ordinary Python types suffice.
Date = datetime.date
Time = datetime.time
Timestamp = datetime.datetime
Binary = memoryview
STRING = str
BINARY = memoryview
NUMBER = float
DATETIME = datetime.datetime
ROWID = int

DateFromTicks = datetime.date.fromtimestamp
TimestampFromTicks = datetime.datetime.fromtimestamp


def TimeFromTicks(ticks: float) -> datetime.time:
    """Return the local time of day at ``ticks`` seconds since the epoch."""
    return datetime.time(*time.localtime(ticks)[3:6])


_LARGEST = 2**63 - 1
_SMALLEST = -(2**63)
_BUILT_IN = frozenset((type(None), int, float, str, bytes))

_adapters: dict[type, Adapter] = {}
_converters: dict[str, Converter] = {}
_plans: dict[Columns, tuple[Description | None, RowsConverter | None]] = {}
_PLANS_KEPT = 2048
_converters_known = len(sqlite3.converters)


def register_adapter(type_: type, adapter: Adapter) -> None:
    """Register ``adapter`` to convert parameters of exactly this type before binding.

    This driver has its own registry, whose entries are unaffected by the use of :mod:`sqlite3` elsewhere in the
    process. An adapter that is registered only with :mod:`sqlite3` applies here as well.
    """
    _adapters[type_] = adapter


def register_converter(typename: str, converter: Converter) -> None:
    """Register ``converter`` for columns declared ``typename`` (first word, any case) or named ``"name [typename]"``.

    Unlike in :mod:`sqlite3`, a converter receives SQLite's own value (int, float, str or bytes), and never NULL. Wrap
    a text parser in :func:`text_converter`.
    """
    _converters[typename.casefold()] = converter
    _plans.clear()


def text_converter(parse: Callable[[str], Any]) -> Converter:
    """Return a converter that applies the text parser ``parse`` to a value of any storage class.

    In SQLite, a column's declared type guarantees no storage class. A number is parsed from its text form, as in
    :mod:`sqlite3`. A blob that is not UTF-8 is returned unchanged.
    """

    def convert(value: SQLiteValue) -> Any:
        if isinstance(value, str):
            return parse(value)
        if isinstance(value, bytes):
            try:
                return parse(value.decode())
            except UnicodeDecodeError:
                return value
        return parse(str(value))

    return convert


def adapt(value: Any) -> SQLiteValue:
    """Return the exact SQLite value to bind for ``value``, so that binding succeeds on every node.

    Raise ProgrammingError (unsupported type), OverflowError (beyond 64 bits) or UnicodeEncodeError (lone surrogates),
    as :mod:`sqlite3` does.
    """
    kind = type(value)
    if kind not in _BUILT_IN:
        adapter = _adapters.get(kind)
        # Fall back in sqlite3's order: the adapters registered there, then the value's own __conform__.
        value = adapter(value) if adapter is not None else sqlite3.adapt(value, sqlite3.PrepareProtocol, value)
        value = _native(value, kind)
        kind = type(value)
    if kind is int:
        if not _SMALLEST <= value <= _LARGEST:
            raise OverflowError("Python int too large to convert to SQLite INTEGER")
    elif kind is str and not value.isascii():
        value.encode()
    return value  # type: ignore[no-any-return]


def _native(value: Any, kind: type) -> SQLiteValue:
    if value is None:
        return None
    # Bypass a subclass's __str__, __int__ or __float__, because SQLite binds the underlying value.
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, int):
        return int.__int__(value)
    if isinstance(value, float):
        return float.__float__(value)
    try:
        return memoryview(value).tobytes()
    except TypeError:
        raise ProgrammingError(f"Error binding parameter: type '{kind.__name__}' is not supported") from None


def adapt_all(parameters: Any) -> tuple[SQLiteValue, ...] | dict[str, SQLiteValue] | None:
    """Return all parameters of a statement as SQLite values, in a new tuple or dict, or None for no parameters.

    A value in a mapping that cannot be adapted is omitted. Such a value is an error only if the statement uses the
    name, and :func:`named` then raises the error.
    """
    if parameters is None or parameters == ():
        return None
    if type(parameters) in (tuple, list):  # Fast path for Django: the checks below take several times as long.
        return tuple(map(adapt, parameters))
    if isinstance(parameters, Mapping):
        adapted = {}
        for name, value in parameters.items():
            with contextlib.suppress(ProgrammingError, OverflowError, UnicodeEncodeError):
                adapted[name] = adapt(value)
        return adapted
    if isinstance(parameters, Sequence) or hasattr(parameters, "__getitem__"):
        return tuple(map(adapt, parameters))
    raise ProgrammingError("parameters are of unsupported type")


def named(parameters: Any, name: str) -> SQLiteValue:
    """Return the adapted value of the placeholder ``:name``. Raise the errors of :func:`adapt`.

    Raise ProgrammingError if the value is missing.
    """
    try:
        value = parameters[name]
    except LookupError:
        raise ProgrammingError(f"You did not supply a value for binding parameter :{name}.") from None
    return adapt(value)


def bindable(parameters: Any) -> Any:
    """Return the parameters to pass to APSW for a read, unchanged if all values have SQLite's built-in types."""
    kind = type(parameters)
    if kind is tuple or kind is list:
        if _BUILT_IN.issuperset(map(type, parameters)):
            return parameters
    elif kind is dict and _BUILT_IN.issuperset(map(type, parameters.values())):
        return parameters
    return adapt_all(parameters)


def plan(columns: Columns) -> tuple[Description | None, RowsConverter | None]:
    """Return PEP 249's description of a result, and a function that converts a list of rows (None if unnecessary).

    The pair is cached for all statements with the same columns. A type in brackets after a column's name overrides
    the declared type, and is removed from the name.
    """
    global _converters_known  # noqa: PLW0603
    known = _plans.get(columns)
    if len(sqlite3.converters) != _converters_known:  # A converter was registered with sqlite3 in the meantime.
        _converters_known = len(sqlite3.converters)
        _plans.clear()
        known = None
    if known is None:
        known = _plan(columns)
        if len(_plans) >= _PLANS_KEPT:
            _plans.clear()
        _plans[columns] = known
    return known


_BRACKETED = re.compile(r"\[([^\]]*)\]")
_FIRST_WORD = re.compile(r"[^ (]*")


def _plan(columns: Columns) -> tuple[Description | None, RowsConverter | None]:
    if not columns:
        return None, None
    description = tuple(
        (name.split("[", 1)[0].removesuffix(" ") if "[" in name else name, None, None, None, None, None, None)
        for name, _ in columns
    )
    chosen = [
        (index, converter) for index, column in enumerate(columns) if (converter := _converter(*column)) is not None
    ]
    return description, _rows_converter(chosen) if chosen else None


def _converter(name: str, decltype: str | None) -> Converter | None:
    bracketed = _BRACKETED.search(name)
    if bracketed is not None and (converter := _converters.get(bracketed[1].casefold())) is not None:
        return converter
    first = _FIRST_WORD.match(decltype or "")
    assert first is not None
    converter = _converters.get(first[0].casefold())
    if converter is None and (registered := sqlite3.converters.get(first[0].upper())) is not None:
        converter = _of_bytes(registered)
    return converter


def _of_bytes(convert: Callable[[bytes], Any]) -> Converter:
    """Wrap a converter that was registered with :mod:`sqlite3`, and so expects the value's text as bytes."""
    return lambda value: convert(value if isinstance(value, bytes) else str(value).encode())


def _rows_converter(chosen: Sequence[tuple[int, Converter]]) -> RowsConverter:
    def convert(rows: list[Row]) -> Iterable[tuple[Any, ...]]:
        # Convert column by column, so that the transposing runs in C.
        columns: list[Any] = list(zip(*rows, strict=True))
        if columns:
            for index, converter in chosen:
                columns[index] = [None if value is None else converter(value) for value in columns[index]]
        return zip(*columns, strict=True)

    return convert


def _iso_converter(parse: Callable[[str], Any]) -> Converter:
    def parse_or_none(text: str) -> Any:
        try:
            return parse(text)
        except ValueError:
            return None

    return text_converter(parse_or_none)


register_adapter(decimal.Decimal, str)
register_adapter(datetime.date, datetime.date.isoformat)
register_adapter(datetime.datetime, lambda value: value.isoformat(" "))
register_converter("bool", lambda value: value in {1, "1", b"1"})
register_converter("date", _iso_converter(datetime.date.fromisoformat))
register_converter("time", _iso_converter(datetime.time.fromisoformat))
register_converter("datetime", _iso_converter(datetime.datetime.fromisoformat))
register_converter("timestamp", _iso_converter(datetime.datetime.fromisoformat))
