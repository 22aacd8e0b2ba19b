"""The types of the grammar, the columns that each alias offers, and the rows."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import cache
from typing import Any, NamedTuple
from uuid import UUID

from django.test.utils import modify_settings, override_settings

from ..databases import Databases, as_default, running_databases
from .models import Maker, Part, Tally


class Type(NamedTuple):
    sql: str
    field: str
    column: str
    """A column of ``part``."""
    weight: float


TYPES = {
    "int": Type("integer", "IntegerField()", "n", 4),
    "big": Type("bigint", "BigIntegerField()", "big", 1),
    "num": Type("numeric", "DecimalField()", "price", 4),
    "float": Type("float8", "FloatField()", "ratio", 2.5),
    "text": Type("text", "TextField()", "body", 6),
    "bool": Type("boolean", "BooleanField()", "flag", 2),
    "date": Type("date", "DateField()", "day", 2),
    "stamp": Type("timestamptz", "DateTimeField()", "seen", 2.5),
    "time": Type("time", "TimeField()", "clock", 0.6),
    "span": Type("interval", "DurationField()", "span", 1.2),
    "uuid": Type("uuid", "UUIDField()", "token", 0.6),
    "json": Type("jsonb", "JSONField()", "data", 1.5),
    "ints": Type("integer[]", "ArrayField(IntegerField())", "numbers", 0.7),
    "texts": Type("text[]", "ArrayField(TextField())", "tags", 0.7),
}
COLUMNS = {
    "part": {name: [each.column] for name, each in TYPES.items()}
    | {"int": ["n", "n", "small", "id", "maker_id"], "num": ["price", "price", "rate"], "text": ["name", "body"]},
    "maker": {"int": ["id", "rating"], "text": ["title"], "num": ["budget"], "date": ["founded"], "bool": ["active"]},
    "tally": {"int": ["hits"], "text": ["code", "note"], "num": ["total"], "stamp": ["touched"]},
    "legacy": {"int": ["id", "amount"], "num": ["cost"], "float": ["weight"], "text": ["label"], "date": ["since"]},
    "stock": {name: [f"its_{each.column}"] for name, each in TYPES.items()}
    | {"num": ["its_price", "worth"], "bool": ["its_flag", "is_dear"], "stamp": ["its_seen", "due"]},
}
ALIASES = {"a": "part", "b": "part", "s": "part", "m": "maker", "g": "legacy", "u": "stock", "excluded": "tally"}
ALIASES |= {table: table for table in COLUMNS}
ORM_EXPRESSIONS = {
    "int": ["F('n') + 1", "Length('name')", "F('maker__rating')", "Coalesce('n', 0)"],
    "num": ["F('price') * 2", "Abs('price')", "F('maker__budget')"],
    "float": ["Cast('n', FloatField())"],
    "text": ["Upper('name')", "F('maker__title')", "KT('data__s')"],
    "date": ["TruncDate('seen')"],
    "stamp": ["F('seen') + timedelta(hours=5)"],
    "span": ["F('span') + timedelta(minutes=1)"],
    "json": ["F('data__o')"],
}


@cache
def columns_in(scope: str) -> dict[str, list[str]]:
    """Return the columns of a scope by type. A scope is a list of these, with commas:

    - an alias or a table, or ``bare`` for the columns of ``part`` without a table;
    - ``v:TYPE`` for the single column ``v`` of a subquery;
    - ``fields`` for ``F()`` of each field, ``orm`` for other operands, and ``field:TYPE`` for ``F()`` of one field.
    """
    found: dict[str, list[str]] = {}
    for name in scope.split(","):
        for kind, columns in _columns_of(name).items():
            found.setdefault(kind, []).extend(columns)
    return found


def _columns_of(name: str) -> dict[str, list[str]]:
    def spelled(columns: dict[str, list[str]], pattern: str) -> dict[str, list[str]]:
        return {kind: [pattern.format(each) for each in names] for kind, names in columns.items()}

    match name.split(":"):
        case ["none"]:
            return {}
        case ["bare"]:
            return COLUMNS["part"]
        case ["v", kind]:
            return {kind: ["v"]}
        case ["fields"]:
            return spelled(COLUMNS["part"], "`F('{}')`")
        case ["field", kind]:
            return {kind: [f"`F('{TYPES[kind].column}')`"]}
        case ["orm"]:
            return spelled(ORM_EXPRESSIONS, "`{}`")
    return spelled(COLUMNS[ALIASES[name]], name + ".{}")


def _each(read: Any, texts: str) -> list[Any]:
    return [None if each == "-" else read(each) for each in texts.split()]


# The floats are sums of powers of two, so that the order of additions does not change them.
PARTS = {
    "maker_id": [1, 1, 2, None, 2, 3, 1, None],
    "parent_id": [None, 1, 1, 2, None, 5, 4, None],
    "small": [1, 2, -3, 0, 2, None, 12, None],
    "n": [4, -7, 0, 4, 25, 3, None, None],
    "big": [5_000_000_000, 3, -40, 2**53 + 1, None, 0, 3, None],
    "price": _each(Decimal, "19.99 10.00 0.10 -1.15 2.50 - 10.00 -"),
    "rate": _each(Decimal, "0.1900 0.0750 1.0000 - -0.3333 2.5000 0.0000 -"),
    "ratio": [2.5, -0.5, 0.0, 1.25, None, 100.0, 2.5, None],
    "name": ["Émile", "adam", "Zoe", "émile", None, "Öl und Salz", "adam", None],
    "body": ["a,b,c", "", " Padded ", "50% off_now", "O'Neil", "Straße 12", None, None],
    "flag": [True, False, True, None, False, True, False, None],
    "token": [
        *(UUID(f"{each}bcdef00-0000-4000-8000-00000000000{each}") for each in "a1f1c"),
        None,
        UUID(int=7),
        None,
    ],
    "day": _each(date.fromisoformat, "2026-07-01 2024-02-29 2026-01-31 2025-12-31 - 2026-07-01 2021-01-03 -"),
    "seen": _each(
        datetime.fromisoformat,
        "2026-07-01T12:00Z 2026-03-29T00:30Z 2025-12-31T23:30:15.250Z 2026-07-01T00:00Z 2024-02-29T08:05:09.000123Z -"
        " 2026-07-01T12:00Z -",
    ),
    "clock": _each(time.fromisoformat, "12:00 00:00 23:59:59.500 - 08:05:09 12:00 17:45 -"),
    "span": _each(lambda seconds: timedelta(seconds=float(seconds)), "3600 0 93600 -1800 - 90.5 3600 -"),
    "data": [
        {"n": 3, "s": "x", "b": True, "l": [1, 2, 3], "o": {"k": "Öl"}},
        {"n": 10, "s": "Émile", "l": [], "o": {"k": None}},
        {"n": -2, "f": 1.5, "b": False, "l": ["x", "y"]},
        {},
        {"s": "3", "z": None, "l": [{"k": 1}, 2], "o": {}},
        None,
        {"n": 3},
        None,
    ],
    "numbers": [[1, 2, 3], [], [4], [3, 3, -7], None, [2, None], [1, 2, 3], None],
    "tags": [["red", "Öl"], ["a"], [], None, ["b", "a", "b"], ["a b", ""], ["red"], None],
}
MAKERS = [
    (1, "Acme", 4, Decimal("1000.500"), date(1999, 12, 31), True),
    (2, "émile", None, Decimal("0.125"), date(2024, 2, 29), False),
    (3, "Zoe", 3, None, None, True),
    (4, "idle & co", 4, Decimal("-20.000"), date(2026, 7, 1), None),
]
TALLIES = [("a", 3, Decimal("1.50"), None), ("adam", 1, Decimal(0), "old"), ("Öl", 10, Decimal("19.99"), "Émile")]
WITHOUT_MODEL = (
    "CREATE TABLE legacy (id integer PRIMARY KEY, amount integer, cost numeric(8, 2), weight double precision,"
    " label varchar(12), since date)",
    "INSERT INTO legacy VALUES (1, 4, 19.99, 2.5, 'Zoe', '2026-07-01'), (2, -7, 3.00, 0.25, 'émile', '2024-02-29'),"
    " (9, NULL, NULL, NULL, NULL, NULL)",
    "CREATE VIEW stock AS SELECT id, price * n AS worth, price > 5 AS is_dear, seen + span AS due, "
    f"{', '.join(f'{each.column} AS its_{each.column}' for each in TYPES.values())} FROM part",
)
EXTENSIONS = ("pg_trgm", "unaccent", "fuzzystrmatch")


@contextmanager
def filled_databases(collation: str | None = None) -> Iterator[Databases]:
    """Run both databases with these tables, for a site whose time zone is not UTC."""
    with (
        running_databases(collation) as databases,
        override_settings(TIME_ZONE="Europe/Berlin"),
        modify_settings(INSTALLED_APPS={"append": __package__}),
    ):
        with as_default(databases.postgresql), databases.postgresql.cursor() as cursor:
            for name in EXTENSIONS:
                cursor.execute(f"CREATE EXTENSION IF NOT EXISTS {name}")
        for connection in databases:
            with as_default(connection):
                _fill(connection)
        yield databases


def _fill(connection: Any) -> None:
    with connection.schema_editor() as editor:
        for model in (Maker, Part, Tally):
            editor.create_model(model)
    Maker.objects.bulk_create(Maker(*row) for row in MAKERS)
    rows = enumerate(zip(*PARTS.values(), strict=True), start=1)
    Part.objects.bulk_create(Part(id=key, **dict(zip(PARTS, row, strict=True))) for key, row in rows)
    Tally.objects.bulk_create(Tally(None, *row) for row in TALLIES)
    with connection.cursor() as cursor:
        for statement in WITHOUT_MODEL:
            cursor.execute(statement)
