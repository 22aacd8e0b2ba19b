"""The tables, and for each type its columns, values and comparisons.

For a type such as ``int``, the symbols are:

- ``int``: an expression on ``Item``
- ``int.name``, ``int.value`` and ``int.field``: a column's name, a Python value, and an output field
- ``int.test``: a lookup with its right-hand side, such as ``gt=3``
- ``int.aggregate``: an aggregate

``cond`` is a condition, ``any.expression`` is an expression of any type, and ``any.rows`` is a queryset of ``Item``.
"""

from __future__ import annotations

import datetime
from decimal import Decimal
from uuid import UUID
from zoneinfo import ZoneInfo

from django.db import models
from django.db.models import functions, lookups

from ..grammar import BASE, NAMES, Family
from ..models import Item, Note, Shelf
from ..tables import Table, Values, add_table

ITEM_TYPE, SHELF_TYPE = 1, 2
"""The ids of the content types."""

NAMES.update({name: getattr(module, name) for module in (models, functions) for name in module.__all__})
NAMES.update({name: each for name, each in vars(lookups).items() if name[0].isupper() and name not in NAMES})
NAMES.update({name: getattr(datetime, name) for name in ("UTC", "date", "datetime", "time", "timedelta")})
NAMES.update(D=Decimal, UUID=UUID, ZoneInfo=ZoneInfo)


def each(pattern: str, words: str, separator: str | None = None) -> list[str]:
    """Return the pattern once for each word, which replaces ``{}``."""
    return [pattern.replace("{}", word) for word in words.split(separator)]


def quoted(*values: object) -> list[str]:
    return [repr(value) for value in values]


def shelf_id(number: int) -> str:
    return f"UUID('{number}abcdef0-0000-4000-8000-00000000000{number}')"


INTEGERS = each("{}", "1 0 -1 2 3 -3 4 7 -7 10 12 100 255")
PRICES = each("D('{}')", "10.00 0.00 0.10 0.20 0.30 -0.30 0.07 0.70 0.99 1.15 2.01 2.50 -2.50 8.03 10.75 1234.56")
RATES = each("D('{}')", "0.5000 1.1900 0.0001 -0.1250 1.0050 3.0000 0.3333 0.0000 2.6650")
FLOATS = each("{}", "1.0 0.0 0.5 -0.5 1.5 2.5 -2.5 0.1 0.3 3.14159 100.0 1e-05 123456.789")
WORDS = quoted(
    *(
        "anna",
        "Anna",
        "JOANNA",
        "",
        " ",
        " a b ",
        "tmp-1",
        "TMP-2",
        "50%",
        "a_b",
        "a*b",
        "a[b]",
        "a?b",
        "a\\b",
        "o'k",
    ),
    *("Émile", "émile", "Straße", "STRASSE", "Москва", "моск", "ΟΔΟΣ", "οδος", "İzmir", "ǅ", "日本語", "😀x", "12"),
    *("a cat", "concat", "one\ntwo", "end\n", "\ttab", "e\u0301", "\u0663\u00a0", "null"),
)
CODES = quoted("a", "", "A", "an", "b", "%", "_", "é", "É", "ß", "ss", " ", "1", "ab ", "[", "*", "\\")
DIGITS = quoted("12", "0", "-3", " 7 ", "+5", "007")
ODD_DIGITS = quoted("1.5", "2.50", "1e3", "12 monkeys", "", "true", "2024-02-29", "12:30", "99999999999", "NaN", ".5")
DAYS = each("date({})", "2024, 5, 1|2024, 2, 29|2023, 12, 31|2024, 1, 1|2021, 1, 3|2024, 3, 31|1969, 12, 31", "|")
MOMENTS = each(
    "datetime({}, tzinfo=UTC)",
    "2024, 5, 1|2024, 2, 29, 12, 30, 15|2023, 12, 31, 23, 59, 59, 999999|2024, 3, 31, 0, 30|2024, 3, 31, 22, 30"
    "|2024, 10, 27, 1, 30|2021, 1, 3, 5, 0, 0, 500000|2024, 1, 1, 0, 0, 0, 1000|1969, 12, 31, 23, 0, 1",
    "|",
)
CLOCKS = each("time({})", "12, 30|0, 0|23, 59, 59, 999999|5, 0, 0, 500000|12, 30, 15|0, 0, 0, 1000", "|")
LENGTHS = each(
    "timedelta({})",
    "days=1|0|days=2|hours=5|days=1, hours=5|seconds=1|microseconds=1|seconds=90.5|days=-1|hours=-1|days=400",
    "|",
)
TOKENS = [*map(shelf_id, (1, 2)), "UUID(int=0)", "UUID(int=2**128 - 1)", "UUID('12345678123456781234567812345e78')"]
ADDRESSES = quoted("10.0.0.2", "10.0.0.10", "9.1.1.1", "::1", "2001:db8::1", "::ffff:10.0.0.2")
BLOBS = quoted(b"a", b"", b"\x00\xff", b"ab", b"A")
DOCUMENTS = quoted(
    *({"a": 1, "b": 2}, {"b": 2, "a": 1}, {"a": None}, {"a": "null"}, {"a": "12345"}, {"a": {"b": [1, 2.5]}}, {}),
    *({"a": True, "tags": ["x", "y"]}, {"a": 1.0, "é": "É"}, [1, "a", None], [], "text", "1", 1, 2.5, False),
)

add_table(Table(BASE, Shelf, 4, {"id": shelf_id, "label": Values(WORDS), "floor": Values(INTEGERS)}))
add_table(
    Table(
        BASE,
        Item,
        10,
        {
            "shelf_id": Values([shelf_id(number) for number in (1, 2, 3)]),
            "parent_id": Values(each("{}", "1 2 3 4 None")),
            "serial": lambda number: str(number * 10 if number % 4 else None),
            "team": Values(each("{}", "1 2 3")),
            "number": Values(INTEGERS, each("{}", "2147483647 -2147483648 65536")),
            "small": Values([code for code in INTEGERS if code != "0"], each("{}", "32767 -32768 0")),
            "big": Values([*INTEGERS, "3000000000"], each("{}", "2**63-1 -2**63 2**53+1")),
            "stock": Values(each("{}", "1 2 3 5 8"), each("{}", "0 2147483647")),
            "price": Values(PRICES, each("D('{}')", "99999999.99 -99999999.99")),
            "rate": Values(RATES, each("D('{}')", "99.9999 -99.9999")),
            "whole": Values(each("D('{}')", "1 2 3 4 -7 10"), each("D('{}')", "0 99999")),
            "wide": Values([*PRICES, "D('0.000001')"], each("D('{}')", "123456789.123456 100000000000000000")),
            "ratio": Values(FLOATS, each("{}", "1e308 -1e308 5e-324 1e15 1e16 -0.0 float('inf')")),
            "name": Values(WORDS),
            "code": Values(CODES),
            "body": Values(WORDS, ["'long ' * 60"]),
            "digits": Values(DIGITS, ODD_DIGITS),
            "flag": Values(["True", "False"]),
            "day": Values(DAYS, ["date(1000, 1, 1)", "date(9000, 12, 31)"]),
            "start": Values(MOMENTS, each("datetime({}, 1, 2, tzinfo=UTC)", "1000 9000")),
            "end": Values(MOMENTS),
            "clock": Values(CLOCKS),
            "length": Values(LENGTHS, ["timedelta(days=100000, microseconds=1)"]),
            "token": Values(TOKENS),
            "address": Values(ADDRESSES),
            "blob": Values(BLOBS),
            "data": Values(DOCUMENTS),
        },
    )
)
add_table(
    Table(
        BASE,
        Note,
        8,
        {
            "content_type_id": lambda number: str(ITEM_TYPE if number % 2 else SHELF_TYPE),
            "object_id": lambda number: f"str({number // 3 + 1 if number % 2 else shelf_id(number // 3 + 1)})",
            "stars": Values(INTEGERS),
        },
    )
)

base = Family(BASE)
ORDERED = "int decimal float text date datetime time duration"
"""The types that have a minimum and a maximum on PostgreSQL."""
TYPES = f"{ORDERED} bool uuid address binary"

for kind, names, values, field in (
    ("int", "number small big stock team id", [*INTEGERS, "2147483647", "3000000000"], "BigIntegerField()"),
    ("decimal", "price rate whole wide", [*PRICES, *RATES, *each("D('{}')", "4 0.5 0.125 1E+2")], "DecimalField()"),
    ("float", "ratio", FLOATS, "FloatField()"),
    ("text", "name body code digits", [*WORDS, *CODES], "TextField()"),
    ("date", "day", DAYS, "DateField()"),
    ("datetime", "start end", MOMENTS, "DateTimeField()"),
    ("time", "clock", CLOCKS, "TimeField()"),
    ("duration", "length", LENGTHS, "DurationField()"),
    ("bool", "flag", ["True", "False"], "BooleanField()"),
    ("uuid", "token", TOKENS, "UUIDField()"),
    ("address", "address", ADDRESSES, "GenericIPAddressField()"),
    ("binary", "blob", BLOBS, "BinaryField()"),
):
    base.add(f"{kind}.name", *names.split())
    base.add(f"{kind}.value", *values)
    base.add(f"{kind}.field", field)
    weight = {"int": 4, "decimal": 6, "text": 6, "datetime": 3, "uuid": 0.5, "address": 0.2, "binary": 0.2}.get(
        kind, 1
    )
    base.add_for(kind, "any.expression", "<$>", weight=weight)
    base.add_for(kind, "any.name", "<$.name>", weight=weight)
    base.add_for(kind, "cond", "Q(<$.name>__<$.test>)", weight=weight, leaf=True)
    base.add_for(kind, "cond", "Q(<$.name>__<$.test>)", "Q(<any.comparison>(<$>, <$>))", weight=weight / 3)
    base.add_for(kind, "any.rows", "Item.objects.alias(x=<$>).filter(x__<$.test>)", weight=weight / 12)
    base.add_for(
        kind,
        "any.query",
        "Item.objects.alias(x=<$>).filter(x__<$.test>).order_by('id').values_list('id')",
        weight=weight / 4,
    )

base.add_for(TYPES, "$", "F('<$.name>')", weight=3, leaf=True)
base.add_for(TYPES.replace("address", ""), "$", "Value(<$.value>)", leaf=True)
base.add("address", "Cast(Value(<address.value>), GenericIPAddressField())", leaf=True)
base.add_for(TYPES, "$.test", "exact=<$.value>", "<any.operator>=<$.value>", "<any.operator>=<$>", weight=2)
base.add_for(
    TYPES,
    "$.test",
    "isnull=<bool.value>",
    "in=[<$.value>, <$.value>, None]",
    "in=[<$>, <$.value>]",
    "range=(<$.value>, <$.value>)",
    "range=(<$>, <$>)",
    weight=0.4,
)
base.add("any.operator", "exact", "gt", "gte", "lt", "lte")
base.add("any.comparison", "Exact", "GreaterThan", "GreaterThanOrEqual", "LessThan", "LessThanOrEqual")
base.add("cond", "~<cond>", "(<cond> & <cond>)", "(<cond> | <cond>)", weight=4)
base.add("cond", "(<cond> ^ <cond>)")
base.add("cond", "Q(id__in=[])", "~Q(id__in=[])", weight=1, leaf=True)  # Django decides these without SQL
base.add("bool", "ExpressionWrapper(<cond>, BooleanField())", weight=4)
base.add("any.rows", "Item.objects.all()", weight=6)
base.add("any.rows", "Item.objects.none()", weight=0.3)
base.add("any.rows", "Item.objects.filter(<cond>)", "Item.objects.exclude(<cond>)")
base.add("any.query", "Item.objects.order_by('id').values_list(<any.expression>)", weight=25)
base.add("any.query", "Item.objects.filter(<cond>).order_by('id').values_list('id')", weight=10)
base.add("any.query", "<any.rows>.order_by('id').values_list('id', <any.expression>)", weight=3)
base.add("any.query", "<any.rows>.count()", "<any.rows>.exists()", "<any.rows>.order_by('id').values()", weight=0.5)
