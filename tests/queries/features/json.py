"""JSON: keys, lookups, constructors, casts, order and grouping."""

import re

from django.db.models.fields.json import KT, KeyTextTransform, KeyTransform

from ..differences import Difference, differs_only, listed
from ..grammar import NAMES, Family
from .base import DOCUMENTS, each, quoted
from .writes import SHELF

NAMES.update(KT=KT, KeyTransform=KeyTransform, KeyTextTransform=KeyTextTransform)
family = Family("json")

KEYS = "a a a a b b tags é 0 1 -1 a__b a__b__0 a__b__-1 tags__0 a__0"
PARTS = quoted(
    *(1, 1.0, 2, 2.5, -1, 1e20, True, False, None, "1", "x", "a", "null", "12345", "É", "", [], ["y"], ["y", "x"]),
    *([1], [2.5, 1.0], [None], {"a": 1}, {"b": 2.0}, {"b": [1]}, {"tags": ["y"]}, {"tags": "y"}, {"a": {}}),
)
family.add("json.value", *DOCUMENTS, *PARTS)
family.add("json.present", *(code for code in (*DOCUMENTS, *PARTS) if code != "None"))
family.add("json.key", *quoted("a", "a", "b", "tags", "x", "é", "1", "text", ""))
family.add("json.path", *each("data__{}", KEYS))
family.add("json.name", "data")
family.add("json.name", "<json.path>", weight=2)
family.add("json", "F('<json.name>')", weight=4, leaf=True)
family.add("json", "Value(<json.value>, JSONField())", leaf=True)
family.add(
    "json",
    "KeyTransform(<json.key>, <json>)",
    "Coalesce(<json>, <json>)",
    "NullIf(<json>, <json>)",
    "Greatest(<json>, <json>)",
    "Case(When(<cond>, then=<json>), default=<json>)",
    "Cast(Cast(<json>, TextField()), JSONField())",
    "JSONObject(name=<json.member>, id=<json.member>)",
    "JSONArray(<json.member>, <json.member>)",
    "Subquery(Item.objects.filter(id=OuterRef('parent')).values('<json.name>'))",
)
family.add("json.member", "<json>", "F('<any.name>')", "KT('<json.path>')")
family.add("json.condition", "'<json.name>__<any.operator>': <json.present>", weight=6)
family.add("json.condition", "'<json.name>': <json.value>", "'<json.name>__<any.operator>': <json>", weight=3)
family.add(
    "json.condition",
    *each("'<json.name>__{}': <json.present>", "contains contains contained_by"),
    *each("'<json.name>__{}': <json>", "contains contained_by"),
    *each("'<json.name>__{}': [<json.key>, <json.key>]", "has_keys has_any_keys"),
    *each("'<json.name>__{}': <json.word>", "icontains iexact startswith iendswith"),
    "'<json.name>__has_key': <json.key>",
    "'<json.name>__isnull': <bool.value>",
    "'<json.name>__in': [<json.value>, <json.value>, <json.value>]",
    "'<json.name>__in': [<json>, 'text']",
    "'<json.name>__in': Item.objects.filter(id__lt=4).values('<json.name>')",
    "'<json.name>__range': (<json.present>, <json.present>)",
)
family.add("json.word", *quoted("a", "1", "NULL", "true", '"a": 1', ", ", "é", "12345", "}"))
family.add("cond", "Q(**{<json.condition>})", weight=8, leaf=True)
family.add("cond", "Q(<any.comparison>(<json>, <json>))")
family.add("text", "KT('<json.path>')", "Cast('<json.name>', TextField())", leaf=True)
family.add("text", "KeyTextTransform(<json.key>, <json>)", "Concat(<json>, Value('!'), output_field=TextField())")
family.add("any.expression", "<json>", weight=5)
family.add("any.expression", *each("Cast('<json.path>', {}Field())", "Integer Float Boolean"), weight=0.3)
family.add(
    "any.query",
    "Item.objects.filter(**{<json.condition>}).order_by('id').values_list('id')",
    "Item.objects.exclude(**{<json.condition>}).order_by('id').values_list('id')",
    weight=3,
)
family.add(
    "any.query",
    "Item.objects.order_by('<json.name>', 'id').values_list('id')",
    "Item.objects.annotate(x=<json>).order_by('-x', 'id').values_list('id', 'x')",
    # Of two equal values, such as 1 and 1.0, a group may show either.
    "Item.objects.values('<json.name>').distinct().count()",
    "len(Item.objects.values('<json.name>', 'flag').distinct())",
    "sorted(Item.objects.values('<json.name>').annotate(n=Count('id')).values_list('n', flat=True))",
    "Item.objects.aggregate(n=Count('<json.name>', distinct=True))",
    "Item.objects.order_by('id').values_list(Window(Count('id'), partition_by=<json>))",
    "Item.objects.order_by('id').values_list(Window(Rank(), order_by='<json.name>'))",
    weight=0.7,
)
family.add(
    "any.write",
    "Item.objects.update(data=<json>)",
    f"Item.objects.create(id=20, {SHELF}, data=<json.input>).id",
    "Item.objects.bulk_update([Item(id=1, data=<json.input>), Item(id=2, data=<json>)], ['data'])",
)
family.add("json.input", "<json.value>", weight=8)
family.add("json.input", "[float('nan')]", "{'a': 'x\\0'}", "'\\ud800'", "[1e-7, -0.0, 1e300, 2**70]", "{2: 1, 1: 2}")


@listed("Trailing zeros in the text of JSON")
def _trailing_zeros(difference: Difference) -> bool:
    def shortened(left: object, right: object) -> bool:
        return isinstance(left, str) and re.sub(r"(\.\d+?)0+(?!\d)", r"\1", left) == right

    texts = (each.code for each in difference.tree.walk() if each.symbol == "text")
    return any("JSONObject(" in code or "JSONArray(" in code for code in texts) and (
        difference.differs_only(shortened)
        or any(differs_only(expected, seen, shortened) for _, expected, seen in difference.parts if expected != seen)
    )
