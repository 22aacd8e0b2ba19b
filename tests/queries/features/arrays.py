"""ArrayField, ArraySubquery, and the aggregates of django.contrib.postgres."""

import warnings

from django.contrib.postgres import aggregates
from django.contrib.postgres.expressions import ArraySubquery
from django.contrib.postgres.fields import ArrayField
from django.db import models

from ..grammar import NAMES, Family
from ..models import Model
from ..tables import Table, Values, add_table
from . import base
from .base import each, quoted

COLUMNS = {
    "words": (
        models.CharField(max_length=5),
        quoted("a", "b", "", "a,b", ",", '"', "]", "NULL", "é \\", "*", "abcdef"),
    ),
    "counts": (models.IntegerField(), each("{}", "1 2 -1 0 10 12 -10")),
    "prices": (models.DecimalField(max_digits=6, decimal_places=2), each("D('{}')", "10.00 0.1 -2.5 1.005 0")),
    "ratios": (models.FloatField(), each("{}", "1.0 0.1 -2.5 1e-05 1e16 0.30000000000000004 float('inf')")),
    "flags": (models.BooleanField(), ["True", "False"]),
    "days": (models.DateField(), base.DAYS[:4]),
    "moments": (models.DateTimeField(), [*base.MOMENTS[:3], *base.MOMENTS[6:]]),
    "clocks": (models.TimeField(), base.CLOCKS),
    "lengths": (models.DurationField(), base.LENGTHS),
    "tokens": (models.UUIDField(), base.TOKENS),
    "blobs": (models.BinaryField(), base.BLOBS),
    "grid": (ArrayField(models.IntegerField()), ["[1, 2]", "[2, 1]", "[10, None]"]),
}


def arrays_of(name: str) -> list[str]:
    values = COLUMNS[name][1] + ["None"] * (name != "grid")
    runs = [(values * 2)[start : start + size] for size in (1, 2, 3) for start in range(len(values))]
    return ["[]", "[]", *(f"[{', '.join(run)}]" for run in runs)]


Bag = type(
    "Bag",
    (Model,),
    {"__module__": Model.__module__, **{name: ArrayField(field, null=True) for name, (field, _) in COLUMNS.items()}},
)
add_table(Table("arrays", Bag, 10, {name: Values(arrays_of(name)) for name in COLUMNS}))


def string_agg(expression: object, **options: object) -> object:
    with warnings.catch_warnings(action="ignore"):  # Django 6.0 deprecates this class
        return aggregates.StringAgg(expression, ", ", **options)


NAMES.update({name: getattr(aggregates, name) for name in ["ArrayAgg", "JSONBAgg", "BoolAnd", "BoolOr"]})
NAMES.update(ArraySubquery=ArraySubquery, ArrayField=ArrayField, string_agg=string_agg, aggregates=aggregates)
family = Family("arrays")

for name, (_, elements) in COLUMNS.items():
    weight = 3 if name in {"words", "counts"} else 1
    index = "__<array.index>" * (2 if name == "grid" else 1)
    family.add(f"{name}.array", *arrays_of(name))
    family.add(f"{name}.element", *(["1", "2"] if name == "grid" else elements))
    family.add("array.name", name, weight=weight)
    family.add("array.selected", f"'{name}{index}'", f"'{name}'", f"'{name}__len'", f"'{name}__<array.slice>'")
    family.add_for(name, "array.condition", "$__<array.lookup>=<$.array>", weight=4 * weight)
    family.add_for(
        name,
        "array.condition",
        "$__<any.operator>=<$.array>",
        "$__<array.slice>__<array.lookup>=<$.array>",
        "$__<array.lookup>=F('$__<array.slice>')",
        "$__<any.operator>=F('$__<array.slice>')",
        f"${index}__<any.operator>=<$.element>",
        *(["$__in=[<$.array>, <$.array>]", f"$__<array.lookup>=[F('${index}'), F('$__0')]"] * (name != "grid")),
        weight=weight / 2,
    )
    family.add_for(
        name,
        "array.assignment",
        "$=<$.array>",
        "$=F('$__<array.slice>')",
        "$=Coalesce('$', Value(<$.array>, Bag.$.field))",
        weight=weight,
    )
family.add("array.index", "0", "0", "1", "2")
family.add("array.slice", "0_1", "0_2", "1_3", "1_1", "2_9")
family.add("array.lookup", "contains", "contains", "contained_by", "overlap", "exact")
family.add(
    "array.condition", "<array.name>__len__<any.operator>=<array.index>", "<array.name>__isnull=True", weight=3
)
family.add("array.condition", *each("<array.name>__icontains={}", "'A' '1' '\"' ','"))
family.add("array.selected", "Cast('<array.name>', TextField())", "JSONObject(a='<array.name>')", weight=8)
family.add("array.selected", "Cast('<array.name>', ArrayField(TextField()))", weight=4)
family.add("array.selected", "Cast(Cast('counts', TextField()), ArrayField(FloatField()))")
family.add(
    "any.query",
    "Bag.objects.filter(<array.condition>).order_by('id').values_list('id')",
    "Bag.objects.exclude(<array.condition>).order_by('id').values_list('id')",
    "Bag.objects.order_by('id').values_list(<array.selected>)",
    weight=5,
)
family.add(
    "any.query",
    "Bag.objects.order_by('<array.name>', 'id').values_list('id')",
    "Bag.objects.annotate(x=F('<array.name>')).values('x').annotate(n=Count('id')).order_by('-x')",
    "Bag.objects.aggregate(a=Max('<array.name>'), b=Min('<array.name>'), n=Count('<array.name>', distinct=True))",
    "Bag.objects.filter(id__lt=3).aggregate(a=ArrayAgg('<array.name>', order_by='id'))",
)
family.add(
    "any.write",
    "Bag.objects.update(<array.assignment>)",
    "Bag.objects.bulk_update([Bag(id=1, words=<words.array>), Bag(id=2, words=F('words__0_1'))], ['words'])",
    "Bag.objects.create(id=20, <array.name>=None).id",
    "Bag.objects.create(id=20, words=<words.array>, prices=<prices.array>, grid=<grid.array>).id",
)

family.add(
    "collect.options", "order_by='id'", "order_by=('-team', 'id')", "distinct=True", "order_by='id', filter=<cond>"
)
family.add(
    "collect.aggregate",
    "ArrayAgg('<any.name>', <collect.options>)",
    "JSONBAgg('<any.name>', <collect.options>)",
    "string_agg('<text.name>', <collect.options>)",
    weight=3,
)
family.add(
    "collect.aggregate",
    "ArrayAgg('<int.name>', order_by='id', filter=<cond>, default=[])",
    *each("ArrayAgg({}, order_by='id')", "F('price')*F('rate') TruncDay('start') Exists(Item.objects.none())"),
    *each("{}('data', order_by='id')", "ArrayAgg JSONBAgg"),
    *each("{}(<bool>)", "BoolAnd BoolOr"),
    *each("aggregates.Bit{}('<int.name>')", "And Or Xor"),
)
family.add(
    "any.query",
    "<any.rows>.aggregate(x=<collect.aggregate>)",
    "Item.objects.values('team').annotate(x=<collect.aggregate>).order_by('team')",
    "Item.objects.order_by('id').values_list(Window(ArrayAgg('<any.name>'), order_by='id', partition_by='team'))",
    "Item.objects.order_by('id').values_list(ArraySubquery("
    "Item.objects.filter(team=OuterRef('team')).order_by('-id').values('<any.name>')))",
    weight=2,
)
