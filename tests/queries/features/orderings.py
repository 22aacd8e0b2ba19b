"""Orderings, joins, unions, and distinct()."""

from ..grammar import BASE, Family
from .base import TYPES, each

base = Family(BASE)
base.add("any.direction", "", "-")
base.add("any.order", "'<any.direction><any.name>'", weight=4)
base.add("any.order", "<any.expression>.asc()", "<any.expression>.desc()")
base.add(
    "any.order", *each("<any.expression>.{}=True)", "asc(nulls_first desc(nulls_last asc(nulls_last"), weight=0.2
)

orderings = Family("orderings")
orderings.add("any.slice", "", "", "[:3]", "[2:5]", "[7:]")
orderings.add("any.combination", "union", "intersection", "difference")
orderings.add(
    "any.query",
    "<any.rows>.order_by(<any.order>, 'id').values_list('id')<any.slice>",
    "<any.rows>.order_by(<any.order>, <any.order>, '-id').reverse().values_list('id')<any.slice>",
    "<any.rows>.annotate(v=<any.expression>).order_by('<any.direction>v', 'id').values_list('id', 'v')",
    weight=2,
)
orderings.add(
    "any.query",
    *each("<any.rows>.values_list('id').{}('<any.name>', 'id')", "latest earliest"),
    *each("<any.rows>.order_by(<any.order>, 'id').values_list('id').{}()", "first last"),
    weight=0.4,
)
orderings.add_for(
    TYPES,
    "any.query",
    "<any.rows>.values(v=<$>).<any.combination>(<any.rows>.values(v=<$>)).order_by('<any.direction>v')<any.slice>",
    "<any.rows>.values('id', v=<$>).union(<any.rows>.values('id', v=<$>), all=True).order_by('v', 'id').reverse()",
    weight=0.15,
)

joins = Family("joins")
joins.add("int.name", "parent__stock", "parent__id", "shelf__floor", "parent__shelf__floor", weight=0.3)
joins.add("text.name", "shelf__label", "parent__code", "parent__shelf__label", weight=0.3)
joins.add("decimal.name", "parent__whole", "parent__price", weight=0.3)
joins.add("datetime.name", "parent__start", weight=0.3)
joins.add("uuid.name", "shelf_id", "parent__shelf_id", weight=0.3)
joins.add("any.order", *each("'<any.direction>{}'", "parent parent__shelf shelf"), weight=0.2)
joins.add("cond", "Q(parent__isnull=True)", "Q(shelf__in=Shelf.objects.filter(floor__gt=<int.value>))", weight=0.5)
joins.add(
    "any.query",
    "Shelf.objects.order_by('<any.direction>items__stock', 'id', 'items__id').values_list('id', 'items__id')",
    "Shelf.objects.annotate(v=Sum('items__price'), n=Count('items')).order_by('<any.direction>v', 'id').values()",
    "Shelf.objects.exclude(items__name__<any.pattern>=<text.value>).order_by('id').values_list('id')",
    "Item.objects.annotate(v=Max('children__whole')).order_by('<any.direction>v', 'id').values_list('id', 'v')",
    "Item.objects.annotate(c=FilteredRelation('children', condition=Q(children__stock__gt=<int.value>)))"
    ".order_by('<any.direction>c__stock', 'id', 'c__id').values_list('id', 'c__id')",
    "[(i.id, i.parent and i.parent.price) for i in <any.rows>.select_related('parent').order_by(<any.order>, 'id')]",
    weight=0.4,
)
joins.add("noted.model", "Item", "Shelf")
joins.add(
    "any.query",
    "<noted.model>.objects.filter(notes__stars__<any.operator>=<int.value>).order_by('id').values_list('id')",
    "<noted.model>.objects.exclude(notes__stars__<any.operator>=<int.value>).order_by('id').values_list('id')",
    "<noted.model>.objects.annotate(v=Sum('notes__stars')).order_by('<any.direction>v', 'id').values_list('id', 'v')",
    "[[n.id for n in each.notes.order_by('id')] for each in <noted.model>.objects.order_by('id')]",
    "Note.objects.filter(shelf__floor__<any.operator>=<int.value>).order_by('id').values_list('id')",
    "Note.objects.filter(object_id__in=Shelf.objects.values(v=Cast('id', TextField()))).order_by('id').values('id')",
    weight=0.3,
)

distinct = Family("distinct")
distinct.add(
    "distinct.rows",
    *each(
        "<any.rows>.order_by('<any.direction>{}', <any.order>, 'id').distinct('{}')",
        "team flag name price day parent__code shelf_id",
    ),
    "<any.rows>.order_by('team', '-flag', <any.order>, 'id').distinct('team', 'flag')",
    "<any.rows>.annotate(k=<any.expression>).order_by('k', <any.order>, 'id').distinct('k')",
)
distinct.add(
    "any.query",
    "<distinct.rows>.values_list('id', <any.expression>)<any.slice>",
    "[each.id for each in <distinct.rows>.reverse()]",
    "<distinct.rows>.count()",
    "<distinct.rows>.aggregate(v=Count('price'))",
    "Item.objects.filter(id__in=<distinct.rows>.values('id')).order_by('id').values_list('id')",
    "<any.rows>.values(v=<any.expression>).distinct().order_by('<any.direction>v')",
    "<any.rows>.values(v=<any.expression>).distinct().count()",
    weight=0.8,
)
distinct.add("any.slice", "")
