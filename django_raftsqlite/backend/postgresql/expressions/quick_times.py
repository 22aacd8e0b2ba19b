"""Parts of times, and arithmetic on times, by SQLite's own functions. Only rare rows call Python.

Those functions drop the fraction of a second, and never round it up. So the fraction is taken from the text.
"""

from __future__ import annotations

from datetime import timedelta
from typing import Any, Final

from django.db.models import functions

from ...functions.times import DAY, SECOND
from ..translations import Sql
from . import types, zones
from .rewriting import repeating
from .sql import ordinary
from .types import MOMENTS, type_of

PARTS: Final = {
    "year": "substr({0}, 1, 4)",
    "quarter": "(substr({0}, 6, 2) + 2) / 3",
    "month": "substr({0}, 6, 2)",
    "day": "substr({0}, 9, 2)",
    "iso_year": "strftime('%%G', {0})",
    "week": "strftime('%%V', {0})",
    "week_day": "(julianday({0}) + 1.5) %% 7 + 1",
    "iso_week_day": "(julianday({0}) + 0.5) %% 7 + 1",
    "hour": "substr({0}, 12, 2)",
    "minute": "substr({0}, 15, 2)",
    "second": "substr({0}, 18, 2)",
}
_LENGTHS: Final = {"year": 4, "month": 7, "day": 10, "date": 10, "hour": 13, "minute": 16, "second": 19}
_BEGINNING: Final = "0001-01-01 00:00:00"
"""A truncated time keeps the first ``_LENGTHS[unit]`` characters of its text, and takes the rest from this text."""
_FIRST_DAYS: Final = {
    "week": "date({0}, '-6 days', 'weekday 1')",
    "quarter": "substr({0}, 1, 5) || substr('01-0104-0107-0110-01', (substr({0}, 6, 2) - 1) / 3 * 5 + 1, 5)",
}
_OF_CLOCK: Final = frozenset(("hour", "minute", "second", "time"))
_SECONDS_BEFORE_1970: Final = 62_135_596_800


def _local(stored: str, local: str, unit: str) -> str:
    """Return the template that converts the time `{0}` from the ``stored`` zone to the ``local`` one.

    The result is right only down to ``unit``. For example, the unit "day" skips the conversion at those hours of the
    day at which it cannot change the date.
    """
    if stored == local:
        return "{0}"
    table = zones.table(stored, local)
    slow = f"iif({{0}} NOTNULL, django_datetime_trunc('second', {{0}}, '{local}', '{stored}'), NULL)"
    shifted = f"ifnull(datetime({{0}}, {table.shift}), {slow})"
    if unit in _OF_CLOCK:
        return shifted
    if unit in {"year", "quarter", "month"} and stored == "UTC":
        return f"iif(substr({{0}}, 9, 2) BETWEEN '02' AND '27' OR {table.same_day}, {{0}}, {shifted})"
    return f"iif({table.same_day}, {{0}}, {shifted})"


def _truncated(unit: str, result: str) -> str | None:
    if result != "datetime" and (result == "time") != (unit in _OF_CLOCK):
        return None  # Django raises the error
    if unit in _FIRST_DAYS:
        return _FIRST_DAYS[unit] if result == "date" else f"{_FIRST_DAYS[unit]} || ' 00:00:00'"
    if unit not in _LENGTHS:
        return None
    start, end = {"date": (0, 10), "time": (11, 19), "datetime": (0, 19)}[result]
    kept = f"substr({{0}}, {start + 1}, {_LENGTHS[unit] - start})"
    rest = _BEGINNING[_LENGTHS[unit] : end]
    return f"{kept} || '{rest}'" if rest else kept


def _zones(node: Any, compiler: Any) -> tuple[str, str] | None:
    """Return the names of the stored and the local zone of an Extract or a Trunc, or None to leave it to Django."""
    stored = str(compiler.connection.timezone_name)
    declared = types.type_of_field(types.declared_field(node.lhs)).kind
    if declared == "datetime" and type_of(node.lhs).kind in {"datetime", "timestamp"}:
        local = compiler.connection.ops.zone_name(node.get_tzname())
        if local is None or zones.is_known(local):
            return stored, local or stored
    elif declared in {"date", "time"} and node.tzinfo is None:
        return None if isinstance(node, functions.TruncDate | functions.TruncTime) else (stored, stored)
    return None


def part(node: Any, compiler: Any) -> Sql | None:
    """Return quick SQL for an Extract or a Trunc, or None if there is none.

    The SQL begins with a comment such as `/* extract year */`, since it would be hard to recognize in a log of
    queries.
    """
    unit = str(node.lookup_name if isinstance(node, functions.Extract) else node.kind).lower()
    kind = type_of(node.lhs).kind
    if (names := _zones(node, compiler)) is None or kind == ("date" if unit in _OF_CLOCK else "time"):
        return None
    local = "'2000-01-01 ' || {0}" if kind == "time" else _local(*names, unit)
    if isinstance(node, functions.Extract):
        template = f"+CAST({PARTS[unit].format(local)} AS INTEGER)"
    elif isinstance(node, functions.TruncTime):
        template = f"substr({local}, 12, 8) || substr({{0}}, 20)"
    elif truncated := _truncated(unit, types.type_of_field(node.output_field).kind):
        template = truncated.format(local)
    else:
        return None
    name = "extract" if isinstance(node, functions.Extract) else "trunc"
    return repeating(f"(/* {name} {unit} */ {template})", [node.lhs], ordinary(node.lhs, compiler))


def _fraction(moment: str, kind: str) -> str:
    return f"CAST(substr({moment}, {9 if kind == 'time' else 20}) * 1e6 + 0.5 AS INTEGER)"


def _microseconds(moment: str, kind: str) -> str:
    return f"(unixepoch({moment}) * {SECOND} + {_fraction(moment, kind)})"


def epoch(node: Any, compiler: Any) -> Sql | None:
    """Return the epoch of a date or a datetime in microseconds."""
    kind = type_of(node.lhs).kind
    names = _zones(node, compiler)
    if names is None or not (kind == "date" or (kind == "datetime" and names[0] == "UTC")):
        return None
    template = f"(unixepoch({_local(*names, 'second')}) * {SECOND} + {_fraction('{0}', kind)})"
    return repeating(template, [node.lhs], ordinary(node.lhs, compiler))


def duration_part(node: Any, compiler: Any, *, signed: bool) -> Sql | None:
    """Return the days, hours, minutes or seconds of a duration.

    If ``signed``, minus one hour has 0 days and -1 hour. Otherwise it has -1 day and 23 hours, like a timedelta.
    """
    rest = f"{{0}} %% {DAY}" if signed else f"({{0}} %% {DAY} + {DAY}) %% {DAY}"
    template = {
        "day": f"({{0}} - {rest}) / {DAY}",
        "hour": f"{rest} / {3600 * SECOND}",
        "minute": f"{rest} / {60 * SECOND} %% 60",
        "second": f"{rest} / {SECOND} %% 60",
    }.get(node.lookup_name.lower())
    return repeating(f"({template})", [node.lhs], ordinary(node.lhs, compiler)) if template else None


def _shifted(duration: str, *, whole: bool) -> str:
    """Return the template that adds a duration in microseconds to `{0}`. ``whole`` promises whole seconds."""
    quick = f"datetime({{0}}, ({duration} / {SECOND}) || ' seconds') || substr({{0}}, 20)"
    if not whole:
        moment = f"({_microseconds('{0}', 'datetime')} + {duration} + {_SECONDS_BEFORE_1970 * SECOND})"
        seconds = f"datetime({moment} / {SECOND} - {_SECONDS_BEFORE_1970}, 'unixepoch')"
        quick = f"iif({duration} %% {SECOND}, {seconds} || {_fraction_text(moment)}, {quick})"
    # Python raises the error for a year that it cannot hold.
    rare = f"+{{0}} NOT BETWEEN '1300' AND '9000' OR abs({duration} + 0.0) > {300_000 * DAY}"
    return f"iif({rare}, pg1_shift({{0}}, {duration}), {quick})"


def _fraction_text(microseconds: str) -> str:
    return f"ifnull('.' || substr({SECOND} + nullif({microseconds} %% {SECOND}, 0), 2), '')"


def whole_seconds(node: Any) -> int | None:
    """Return the seconds of a constant duration. Return None for a fraction of a second, or for any other node."""
    value = getattr(node, "value", None)
    return int(value.total_seconds()) if isinstance(value, timedelta) and not value.microseconds else None


def arithmetic(nodes: list[Any], symbol: str, compiler: Any) -> Sql | None:
    """Return a difference of times, a shifted time, or a multiple of a duration."""
    left, right = (type_of(each).kind for each in nodes)
    shifts = symbol in {"+", "-"}
    if symbol == "-" and ({left, right} <= set(MOMENTS) or left == right == "time"):
        template = f"({_microseconds('{0}', left)} - {_microseconds('{1}', right)})"
    elif shifts and (left, right) == ("date", "integer"):
        template = f"substr({_shifted(f'{symbol}{DAY} * {{1}}', whole=True)}, 1, 10)"
    elif shifts and left in MOMENTS and right == "duration":
        template = _shifted(f"{symbol}({{1}})", whole=whole_seconds(nodes[1]) is not None)
    elif shifts and (left, right) == ("time", "duration"):
        moment = f"({_microseconds('{0}', left)} {symbol} {{1}} %% {DAY})"
        template = f"(time({moment} / {SECOND}, 'unixepoch') || {_fraction_text(moment)})"
    elif (left, symbol, right) == ("duration", "*", "integer"):
        # PostgreSQL multiplies the days and the rest as floats.
        rare = f"iif({{0}} < 0, {DAY} - {{0}}, {{0}}) * abs({{1}} + 0.0) > 9e15"
        template = f"iif({rare}, pg1_scale({{0}}, '*', {{1}}), {{0}} * {{1}})"
    else:
        return None
    return repeating(template, nodes, *(ordinary(each, compiler) for each in nodes))
