"""Calls of PostgreSQL's everyday functions in ``RawSQL`` and in templates, without an ``output_field``."""

from __future__ import annotations

from django.db.models.expressions import RawSQL

from ..grammar import NAMES, Family
from .base import each

NAMES.update(RawSQL=RawSQL)
raw = Family("raw")

for kind, calls, values in (
    ("whole", {"char_length({})": "name body", "strpos({}, 'a') + 1": "name"}, "4|'4'|'10'|' 2 '|1|D('4')"),
    (
        "real",
        {"date_part('year', {})": "day start", "date_part('epoch', {})": "length", "date_part('hour', {})": "clock"},
        "2024|'2024'|'2022.5'|'1e3'|90.5|D('90.5')|'12'|86400",
    ),
    ("word", {"split_part({}, '.', 1)": "digits name"}, "'12'|'007'|'anna'|''"),
    (
        "moment",
        {"date_trunc('month', {})": "day start"},
        "'2024-05-01'|date(2024, 5, 1)|datetime(2024, 2, 1, tzinfo=UTC)|'2024-01-01T01:00+01:00'",
    ),
):
    for call, columns in calls.items():
        for column in columns.split():
            template = call.format("%(expressions)s")
            raw.add(
                f"{kind}.call", f"RawSQL({call.format(column)!r}, [])", f"Func({column!r}, template={template!r})"
            )
    raw.add(f"{kind}.constant", *each("{}", values, "|"))

KINDS, NUMBERS = "whole real word moment", "whole real"
raw.add_for(KINDS, "$.raw", "<$.call>", weight=5)
raw.add_for(KINDS, "$.raw", "Coalesce(<$.call>, None)", "Case(When(flag=True, then=<$.call>))")
raw.add_for(KINDS, "$.raw", "Subquery(Item.objects.filter(id=OuterRef('parent')).values(y=<$.call>))")
raw.add_for(
    NUMBERS, "$.raw", "Abs(<$.call>)", "ExpressionWrapper(<$.call> / 2, FloatField())", "Greatest(<$.call>, <$.call>)"
)
raw.add_for(KINDS, "$.total", "Min(<$.raw>)", "Max(<$.raw>)")
raw.add_for(NUMBERS, "$.total", "Sum(<$.raw>)", "Avg(<$.raw>)", "Sum(<$.raw>, filter=Q(flag=True), default=0)")
raw.add_for(KINDS, "$.lookup", "<any.operator>=<$.constant>", weight=4)
raw.add_for(
    KINDS,
    "$.lookup",
    "<any.operator>=Value(<$.constant>)",
    "<any.operator>=<$.call>",
    "in=[<$.constant>, <$.constant>, None]",
    "in=[<$.call>, <$.constant>]",
    "range=(<$.constant>, <$.constant>)",
)
raw.add_for(
    KINDS,
    "any.query",
    "Item.objects.annotate(x=<$.raw>).filter(x__<$.lookup>).order_by('id').values_list('id', 'x')",
    "Item.objects.filter(<any.comparison>(<$.raw>, <$.constant>)).order_by('id').values_list('id')",
    "Item.objects.aggregate(x=<$.total>)",
    "Item.objects.values('team').annotate(x=<$.total>).filter(x__<any.operator>=<$.constant>).order_by('team')",
    weight=0.6,
)
raw.add_for(
    NUMBERS,
    "any.query",
    "Item.objects.order_by('id').values_list(Window(Sum(<$.call>), order_by='id'))",
    "Item.objects.annotate(x=<$.raw>).order_by('id')[:7].aggregate(y=Sum('x'), z=Max('x'))",
    weight=0.4,
)
raw.add_for(KINDS, "any.write", "Item.objects.alias(x=<$.raw>).filter(x__<$.lookup>).update(stock=9)", weight=0.2)
raw.add("untyped.call", "RawSQL('length(name)', [])", "RawSQL('team * 2', [])", "Sum(RawSQL('team', []))")
raw.add(
    "any.query",
    "Item.objects.annotate(x=<untyped.call>).filter(x__<any.operator>='4').order_by('id').values_list('id')",
    weight=0.3,
)
