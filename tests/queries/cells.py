"""A query for each cell of the table of types and operations.

In a sample, ``{0}`` is an operand of the cell's type, and ``{1}`` another one. A sample without them belongs to a
class that Django uses only for one kind of field, or that has no operand of its own.
"""

from __future__ import annotations

import pkgutil
from collections.abc import Iterator
from functools import cache
from importlib import import_module
from typing import Any, NamedTuple

from django.db.models import Aggregate
from django.db.models.expressions import BaseExpression

from django_raftsqlite.backend.postgresql.table import MODELS, OPERATIONS, Mark, Row

COLUMNS = {
    "integer": "F('stock')",
    "numeric": "F('price')",
    "float": "F('ratio')",
    "text": "F('name')",
    "boolean": "F('flag')",
    "binary": "F('blob')",
    "uuid": "F('token')",
    "inet": "F('address')",
    "date": "F('day')",
    "datetime": "F('start')",
    "timestamp": "ExpressionWrapper(F('day') + timedelta(hours=5), DateTimeField())",
    "time": "F('clock')",
    "duration": "F('length')",
    "json": "F('data')",
    "array": "F('counts')",
}
"""An operand of each type. The array is a column of ``Bag``, and the others are columns of ``Item``."""


def _each(sample: str, names: str) -> dict[str, str]:
    return {name: sample.replace("$", name) for name in names.split()}


def _filter(condition: str, model: str = "Item") -> str:
    return f"{model}.objects.filter({condition}).order_by('id').values_list('id')"


def _lookups(condition: str, pairs: str, model: str = "Item") -> dict[str, str]:
    """Return samples for words such as ``YearGt:gt``, whose lookup replaces ``$``."""
    split = (pair.split(":") for pair in pairs.split())
    return {name: _filter(condition.replace("$", lookup), model) for name, lookup in split}


def _orders(prefix: str) -> str:
    pairs = "GreaterThan:gt GreaterThanOrEqual:gte LessThan:lt LessThanOrEqual:lte"
    return " ".join(prefix + pair for pair in pairs.split())


def _patterns(prefix: str) -> str:
    names = "IExact IContains StartsWith IStartsWith EndsWith IEndsWith"
    return " ".join(f"{prefix}{name}:{name.lower()}" for name in names.split())


_WINDOW = "Window($({0}), order_by='id')"
_TUPLE = "Tuple('stock', 'id')"
_ONE = "Item.objects.filter(id=2).values('name')"
_ARRAYS = "ArrayExact:exact ArrayContains:contains ArrayContainedBy:contained_by ArrayOverlap:overlap"

SAMPLES = {
    **_each("$({0}, {1})", "Exact GreaterThan GreaterThanOrEqual LessThan LessThanOrEqual"),
    **_each("$({0}, {1})", "Coalesce Greatest Least NullIf"),
    **_each("$({0}, [{0}, {1}])", "In Range"),
    **_each("$({0}, Value('1'))", "IExact Contains IContains StartsWith IStartsWith EndsWith IEndsWith Regex IRegex"),
    **_each("$({0}, 2)", "Mod Power ATan2 Log Left Right Substr Repeat"),
    **_each("$({0}, 9)", "LPad RPad"),
    **_each("$({0}, Value('a'), output_field=TextField())", "Replace Concat ConcatPair"),
    **_each("$({0}, 'a')", "HasKey HasKeyOrArrayIndex"),
    **_each("$({0}, ['a', 'b'])", "HasKeys HasAnyKeys"),
    **_each("$({0}, Value(dict(a=1), JSONField()))", "DataContains ContainedBy"),
    **_each("$('a', {0})", "KeyTransform KeyTextTransform"),
    **_each(_WINDOW, "Lag Lead FirstValue LastValue NthValue"),
    **_each("Window($(), order_by='id')", "Rank DenseRank PercentRank CumeDist RowNumber Ntile"),
    **_each("IsNull($(), False)", "Now Random UUID4 UUID7"),
    **_each("Cast($({0}, '-', {1}), TextField())", "CombinedExpression"),
    **_each("Case(When(id__gt=4, then={0}), default={1})", "Case When"),
    **_each("Subquery(MODEL.objects.filter(id=2).values(s={0}))", "Subquery Query"),
    **_each("MODEL.objects.order_by({0}.desc(), 'id').values_list('id')", "OrderBy"),
    **_each("Window(Rank(), order_by=[{0}])", "Window OrderByList"),
    **_each("Window(Count('id'), partition_by={0})", "ExpressionList"),
    **_each("MODEL.objects.annotate(x={0}).order_by('id')[:5].aggregate(y=Count('x'))", "Ref"),
    **_each("MODEL.objects.annotate(x={0}).order_by('x', 'id').values_list('x')", "PositionRef"),
    **_each("$({0}, Value(','), order_by='id')", "StringAgg"),
    **_each("StringAgg('name', Value(','), filter=Q(id__gt=2), order_by='id')", "AggregateFilter AggregateOrderBy"),
    "StringAggDelimiter": "StringAgg('name', Value(','), order_by='id')",
    "Count": "Count({0}, distinct=True)",
    "IsNull": "IsNull({0}, True)",
    "Cast": "Cast({0}, TextField())",
    "Collate": "Collate({0}, 'C')",
    "StrIndex": "StrIndex({0}, Value('a'))",
    "Extract": "Extract({0}, 'epoch')",
    "Trunc": "Trunc({0}, 'UNIT')",
    "JSONObject": "JSONObject(a={0})",
    "JSONNull": _filter("data__a=JSONNull()"),
    "Pi": "Pi()",
    "Value": "Value(D('1.50'))",
    "Star": "Count('*')",
    "Exists": f"Exists({_ONE})",
    "ExpressionWrapper": "ExpressionWrapper(Q(id=2), BooleanField())",
    "NegatedExpression": "~F('flag')",
    "RowRange": "Window(Sum('stock'), order_by='id', frame=RowRange(-1, 1))",
    "ValueRange": "Window(Sum('stock'), order_by='team', frame=ValueRange(None, 0))",
    "DurationExpression": "F('start') + F('length')",
    "TemporalSubtraction": "F('clock') - Value(time(1))",
    "RelatedIn": _filter("parent__in=[1, 2]"),
    "RelatedIsNull": _filter("parent__isnull=True"),
    "RelatedExact": _filter("parent=F('team')"),
    "IntegerFieldExact": _filter("stock=F('team')"),
    "JSONExact": _filter("data=dict(a=1, b=2)"),
    "JSONIContains": _filter("data__icontains='A'"),
    "KeyTransformIsNull": _filter("data__a__isnull=True"),
    "TupleIn": _filter(f"TupleIn({_TUPLE}, [(1, 2), (3, 4), (2, 1)])"),
    "TupleIsNull": _filter(f"TupleIsNull({_TUPLE}, False)"),
    **_each(_filter(f"$({_TUPLE}, (2, 5))"), "TupleExact TupleGreaterThan TupleGreaterThanOrEqual"),
    **_each(_filter(f"$({_TUPLE}, (2, 5))"), "TupleLessThan TupleLessThanOrEqual"),
    **_lookups("stock__$=2", _orders("Integer")),
    **_lookups("parent__$=2", _orders("Related")),
    **_lookups("start__year__$=2024", "YearExact:exact YearGt:gt YearGte:gte YearLt:lt YearLte:lte"),
    **_lookups("token__$='0-0'", f"UUIDContains:contains {_patterns('UUID')}"),
    **_lookups("data__a__$='1'", f"{_patterns('KeyTransform')} KeyTransformRegex:regex KeyTransformIRegex:iregex"),
    **_lookups("data__a__$=1", "KeyTransformExact:exact KeyTransformGt:gt KeyTransformGte:gte"),
    **_lookups("data__a__$=1", "KeyTransformLt:lt KeyTransformLte:lte"),
    **_lookups("data$__in=[1, 'text']", "JSONIn: KeyTransformIn:__a"),
}
"""For the classes of ``django.db.models``, an expression or a query. Any other class is called with one operand."""

CONTRIB_SAMPLES = {
    **_lookups("counts__$=[1, 2]", _ARRAYS, "Bag"),
    **_each("$({0}, order_by='id')", "ArrayAgg JSONBAgg"),
    **_each("$({0}, 'anna')", "TrigramSimilarity TrigramDistance SearchHeadline"),
    **_each("$({0}, Cast(Value('anna'), TextField()))", "TrigramSimilar TrigramWordSimilar TrigramStrictWordSimilar"),
    **_each("$('anna', 'name')", "TrigramWordSimilarity TrigramWordDistance"),
    **_each("$('anna', 'name')", "TrigramStrictWordSimilarity TrigramStrictWordDistance"),
    **_each("SearchVector('name', config='simple') + SearchVector('body')", "SearchConfig CombinedSearchVector"),
    **_each("SearchQuery(Lexeme('cat') | Lexeme('ann', prefix=True))", "Lexeme CombinedLexeme"),
    **_lookups("$='cat'", "SearchLookup:title__search SearchVectorExact:vector", "Article"),
    "ArrayInLookup": _filter("counts__in=[[1], [1, 2], []]", "Bag"),
    "IndexTransform": _filter("counts__0=1", "Bag"),
    "SliceTransform": "SliceTransform(1, 2, {0})",
    "ArraySubquery": "ArraySubquery(MODEL.objects.order_by('id').values(s={0}))",
    "StringAgg": "StringAgg({0}, ',', order_by='id')",
    "RandomUUID": "IsNull(RandomUUID(), False)",
    "SearchRank": "SearchRank(SearchVector('name'), 'anna')",
    "CombinedSearchQuery": _filter("vector=SearchQuery('cat') | SearchQuery('fox')", "Article"),
}

WITHOUT_SAMPLE = {
    *("Col", "ColPairs", "Tuple", "WindowFrame", "AggregateQuery", "DeleteQuery", "InsertQuery", "UpdateQuery"),
    *("DatabaseDefault", "IndexExpression", "ExclusionConstraintExpression", "OpClass"),
}
"""The classes that are no operation of a query: its columns, the query itself, and the parts of a schema."""


@cache
def djangos_classes() -> dict[tuple[str, str], type]:
    """Return all expressions of the installed Django, by package and name."""
    found = {}
    for package in OPERATIONS:
        for module in pkgutil.walk_packages(import_module(package[:-1]).__path__, package):
            for each in vars(import_module(module.name)).values():
                if isinstance(each, type) and BaseExpression in each.__mro__[1:] and each.__module__ == module.name:
                    assert found.setdefault((package, each.__name__), each) is each
    return found


class Operation(NamedTuple):
    """A class of the installed Django that is not wholly refused, with its row and its sample."""

    node_class: Any
    row: Row
    sample: str

    def query(self, first: str = "", second: str = "", model: str = "Item") -> str:
        """Return the code of a query with these operands. The class is named by its path, which is unique."""
        name = self.node_class.__name__
        code = self.sample.format(first, second).replace("MODEL", model)
        code = code.replace("UNIT", "hour" if first in {COLUMNS["time"], "<time>"} else "month")
        if self.node_class.__module__.startswith("django.contrib."):
            code = code.replace(f"{name}(", f"postgres.{name}(")
        if code.startswith(f"{model}.objects") or ".objects.filter" in code.partition("(")[0]:
            return code
        if issubclass(self.node_class, Aggregate) or code.startswith(("Count(", "StringAgg(")):
            return f"{model}.objects.aggregate(x={code})"
        return f"{model}.objects.order_by('id').values_list({code})"


def operations() -> Iterator[Operation]:
    """Yield the operations that work for some type."""
    for (package, name), node_class in djangos_classes().items():
        rows = OPERATIONS[package]
        row = rows.get(name)
        if row is not None and row.only is not Mark.REFUSE and name not in WITHOUT_SAMPLE:
            samples = SAMPLES if rows is MODELS else CONTRIB_SAMPLES
            yield Operation(node_class, row, samples.get(name, f"{name}({{0}})"))
