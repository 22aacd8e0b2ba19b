"""Conditions that can raise, each beside the guard that protects it, in any order."""

from itertools import permutations

from ..grammar import GUARDED, Family

guards = Family("guards")
guards.add(
    "guard.other", "Q(id__gt=0)", "Q(shelf__floor__gte=-3)", "Q(flag=True)", "Q(team__in=[1, 2])", "~Q(code='a')"
)
guards.add("guard.test", "gt=1", "lte=2", "exact=1", "isnull=False", "in=[0, 1, 12]")

for value, guard in (
    ("100 / F('number')", "Q(number__gt=0)"),
    ("100 % F('number')", "~Q(number=0)"),
    ("F('price') / F('rate')", "Q(rate__gt=0)"),
    ("100 / (F('team') - 2)", "Q(GreaterThan(F('team') - 2, 0))"),
    ("100 / (F('id') - 3)", "Q(id__gt=3)"),
    ("100 / (F('shelf__floor') - 1) + F('id')", "Q(shelf__floor=2)"),
    ("Sqrt('number')", "Q(number__gte=0)"),
    ("Ln('price')", "Q(price__gt=0)"),
    ("Cast('name', IntegerField())", "Q(name__regex='^[0-9]+$')"),
    ("100 / (F('shelf__floor') - F('small'))", "~Q(Exact(F('shelf__floor'), F('small')))"),
):
    rows = f"Item.objects.alias(x={value})"
    for order in permutations(("Q(x__<guard.test>)", guard, "<guard.other>")):
        together = f"{rows}.filter({', '.join(order)})"
        chained = rows + "".join(f".filter({each})" for each in order)
        guards.add(GUARDED, f"{together}.order_by('id').values_list('id')", f"{chained}.count()", weight=0.02)
        guards.add(GUARDED, f"{together}.update(code='new')", weight=0.005)

for order in permutations(("Q(x__<guard.test>)", "Q(n__gt=0)")):
    groups = "Item.objects.annotate(n=Count('children'), x=F('id') / Count('children'))"
    guards.add(GUARDED, f"{groups}.filter({', '.join(order)}).order_by('id').values_list('id', 'x')", weight=0.2)
