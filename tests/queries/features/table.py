"""Each cell of the table of types and operations with random operands, and operators between any two types."""

from __future__ import annotations

from types import SimpleNamespace

from django_raftsqlite.backend.postgresql.table import Mark

from ..cells import COLUMNS, djangos_classes, operations
from ..grammar import CELL, NAMES, Family
from .base import each

SYMBOLS = {
    **{kind: f"<{kind}>" for kind in ("float", "text", "binary", "uuid", "date", "datetime", "time", "duration")},
    "integer": "<int>",
    "numeric": "<decimal>",
    "boolean": "<bool>",
    "inet": "<address>",
    "timestamp": "ExpressionWrapper(<date> + <duration>, DateTimeField())",
    "json": "<cell.json>",
    "array": "<cell.array>",
}
"""The code of a random operand of each type."""

_CLASSES = djangos_classes().items()
for (_package, _name), _class in _CLASSES:
    if _package == "django.db.models.":
        NAMES.setdefault(_name, _class)
NAMES["postgres"] = SimpleNamespace(**{name: found for (package, name), found in _CLASSES if "contrib" in package})
NAMES.update({name: found for (_, name), found in _CLASSES if name == "Lexeme"})

table = Family("table")
table.add("cell.json", "F('data')", "KeyTransform('a', 'data')")
table.add("cell.array", *each("F('{}')", "counts words prices days tokens"))

for _operation in (found for found in operations() if "{0}" in found.sample):
    _working = [kind for kind, mark in _operation.row.marks.items() if mark is not Mark.REFUSE]
    for _kind, _operand in SYMBOLS.items():
        _code = _operation.query(_operand, _operand, "Bag" if _kind == "array" else "Item")
        table.add(CELL, _code, weight=1 / len(_working) if _kind in _working else 0.01)

_SCALARS = [code for kind, code in SYMBOLS.items() if kind != "array"]
_SELECT = "Item.objects.order_by('id').values_list({})".format
table.add("cell.operand", *_SCALARS)
table.add("cell.column", *(code for kind, code in COLUMNS.items() if kind not in {"array", "duration"}))
table.add("cell.moment", *(SYMBOLS[kind] for kind in ("date", "datetime", "timestamp", "time", "duration", "inet")))
table.add("cell.term", "<cell.operand>", "<cell.moment>", "<cell.moment>")
table.add("cell.operator", *each("'{}'", "+ + - - * /"))
table.add("cell.declared", "DateField()", "DateTimeField()")
table.add("cell.day", "<date>", "<datetime>", "<date> + <duration>")
table.add(
    "cell.template",
    *each("'{}'", "CAST($ AS TEXT)|CAST(($) AS varchar)|CONCAT($, 1)".replace("$", "%(expressions)s"), "|"),
    repr("'#' || %(expressions)s"),
)
table.add(
    CELL,
    _SELECT("Cast(CombinedExpression(<cell.term>, <cell.operator>, <cell.term>), TextField())"),
    _SELECT("CombinedExpression(<cell.column>, '||', Value('.'), TextField())"),
    _SELECT("Func(<cell.operand>, template=<cell.template>, output_field=TextField())"),
    "Item.objects.alias(x=ExpressionWrapper(<cell.day>, <cell.declared>))"
    ".filter(x__year__<any.operator>=2024).order_by('id').values_list('id')",
    weight=10,
)
