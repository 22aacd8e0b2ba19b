"""Aggregates and windows."""

from ..grammar import Family
from .base import ORDERED, TYPES, each

aggregates = Family("aggregates")
aggregates.add("aggregate.options", "", weight=3)
aggregates.add("aggregate.options", ", filter=<cond>")
aggregates.add("sum.options", "<aggregate.options>", weight=3)
aggregates.add("sum.options", ", distinct=True<aggregate.options>")
aggregates.add("any.spread", "StdDev", "Variance")
aggregates.add_for(ORDERED, "$.aggregate", "Min(<$><aggregate.options>)", "Max(<$><aggregate.options>)")
aggregates.add_for(ORDERED, "$.aggregate", "Max(<$>, filter=<cond>, default=<$.value>)", weight=0.3)
aggregates.add_for("int decimal float duration", "$.aggregate", "Sum(<$><sum.options>)", weight=4)
aggregates.add_for("decimal float duration", "$.aggregate", "Avg(<$><sum.options>)", weight=2)
aggregates.add_for("decimal float", "$.aggregate", "<any.spread>(<$>, sample=<bool.value><aggregate.options>)")
aggregates.add("int.aggregate", "Count(<any.expression><sum.options>)", "Count('*')", weight=2)
aggregates.add("float.aggregate", "Avg(<int><sum.options>)", "<any.spread>(<int>, sample=<bool.value>)", weight=2)
aggregates.add_for("int decimal", "$.aggregate", "(Sum(<$>) <any.arithmetic> Count('id'))", "(Max(<$>) - Min(<$>))")
aggregates.add("decimal.aggregate", "Round(Avg(<decimal>), 2)", "Sum(<decimal>, filter=<cond>, default=0)")
for kind in ORDERED.split():
    weight = {"int": 3, "decimal": 5, "float": 2}.get(kind, 0.5)
    aggregates.add_for(kind, "any.aggregate", "<$.aggregate>", weight=weight)
    aggregates.add_for(
        kind,
        "any.query",
        "Item.objects.values('team').annotate(v=<$.aggregate>).filter(v__<any.operator>=<$.value>).order_by('team')",
        weight=weight / 5,
    )
aggregates.add("any.query", "<any.rows>.aggregate(v=<any.aggregate>)", weight=8)
aggregates.add(
    "any.query",
    "<any.rows>.values('team').annotate(v=<any.aggregate>).order_by('team')",
    "<any.rows>.values('team').annotate(v=<any.aggregate>).order_by('<any.direction>v', 'team')",
    "<any.rows>.values(k=<any.expression>).annotate(v=Count('id'), first=Min('id')).order_by('first')",
    weight=2,
)
aggregates.add_for(
    "int decimal",
    "any.query",
    "Item.objects.values('team').annotate(v=<$.aggregate>).aggregate(w=Sum('v'), m=Max('v'))",
    "Item.objects.annotate(v=<$>).order_by('id')[:5].aggregate(w=Sum('v'), m=Avg('v'))",
    weight=0.7,
)

windows = Family("windows")
windows.add("window.partition", "", ", partition_by='team'", ", partition_by=<any.expression>")
windows.add("window.frame", "", weight=2)
windows.add("window.frame", *each(", frame=RowRange({})", "-1, 1|None, 0|0, None|1, 2", "|"), weight=0.5)
windows.add("window.rank", *each("{}()", "Rank DenseRank PercentRank CumeDist"))
windows.add("window.function", "RowNumber()", "Ntile(3)", "Count(<any.expression>)", "NthValue(<any.expression>, 2)")
windows.add("window.function", *each("{}(<any.expression>)", "Lag Lead FirstValue LastValue"))
windows.add_for("int decimal text", "window.function", "Lag(<$>, 2, <$>, output_field=<$.field>)", weight=0.3)
windows.add_for("int decimal float duration", "window.function", "Sum(<$>)", "Avg(<$>)")
windows.add_for("int decimal", "window.function", "StdDev(<$>)", "Sum(<$>, filter=<cond>)", weight=0.4)
windows.add_for(ORDERED, "window.function", "Max(<$>)", weight=0.2)
windows.add("any.window", "Window(<window.rank>, order_by=[<any.order>]<window.partition>)")
windows.add(
    "any.window", "Window(<window.function>, order_by=[<any.order>, 'id']<window.partition><window.frame>)", weight=3
)
windows.add(
    "any.window",
    "Window(Sum(<decimal>)<window.partition>)",
    "Window(Count('id'), order_by='<any.direction>team', frame=ValueRange(-1, 1))",
    weight=0.3,
)
windows.add("any.query", "<any.rows>.order_by('id').values_list(<any.window>)", weight=6)
windows.add(
    "any.query",
    "Item.objects.annotate(v=Window(Rank(), order_by=[<any.order>]<window.partition>)).filter(v__lte=2)"
    ".order_by(<any.order>, 'id').values_list('id', 'v')",
)

subqueries = Family("subqueries")
subqueries.add(
    "inner.rows", *each("Item.objects.filter({})", "team=OuterRef('team') parent=OuterRef('id')"), weight=2
)
subqueries.add("inner.rows", "Item.objects.filter(<cond>)")
subqueries.add_for(
    ORDERED, "inner.rows", "Item.objects.filter(<$.name>__<any.operator>=OuterRef('<$.name>'))", weight=0.3
)
subqueries.add_for(TYPES, "$", "Subquery(<inner.rows>.order_by(<any.order>, 'id').values(s=<$>)[:1])", weight=0.6)
subqueries.add_for(
    ORDERED,
    "$",
    "Subquery(Item.objects.filter(team=OuterRef('team')).values('team').annotate(s=<$.aggregate>).values('s'))",
    weight=0.4,
)
subqueries.add_for(TYPES, "$.test", "in=Item.objects.filter(<cond>).values(s=<$>)", weight=0.3)
subqueries.add("cond", "Q(Exists(<inner.rows>))", "Q(~Exists(<inner.rows>.filter(<cond>)))")
subqueries.add("cond", "Q(id__in=Item.objects.order_by(<any.order>, 'id').values('id')[:3])")
