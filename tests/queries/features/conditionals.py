"""Case, the functions that choose among their arguments, and casts."""

from ..grammar import Family
from .base import ORDERED, TYPES, each

conditionals = Family("conditionals")
conditionals.add_for(
    TYPES,
    "$",
    "Case(When(<cond>, then=<$>), default=<$>, output_field=<$.field>)",
    "Case(When(<cond>, then=<$>), When(<cond>, then=<$>), output_field=<$.field>)",
    "Coalesce(<$>, <$>, output_field=<$.field>)",
    "NullIf(<$>, <$>, output_field=<$.field>)",
    weight=0.6,
)
conditionals.add_for(
    ORDERED,
    "$",
    *each("{}(<$>, <$>, output_field=<$.field>)", "Greatest Least"),
    *each("{}(<$>, <$>, <$>, output_field=<$.field>)", "Greatest Least"),
    weight=0.4,
)
conditionals.add(
    "decimal", *each("{}(<decimal>, <int>, output_field=DecimalField())", "Coalesce Greatest"), weight=0.5
)
conditionals.add("decimal", "Case(When(price=0, then=None), default=<decimal> / F('price'))", weight=0.5)
conditionals.add("int", "Case(When(number=0, then=0), default=<int> / F('number'), output_field=<int.field>)")

casts = Family("casts")
casts.add("int.target", "IntegerField()", "BigIntegerField()", "SmallIntegerField()")
casts.add("decimal.target", *each("DecimalField(max_digits={})", "12, decimal_places=2|5, decimal_places=0", "|"))
casts.add("float.target", "FloatField()")
casts.add("text.target", "TextField()", "CharField()", "CharField(max_length=3)")
for target in ("int", "decimal", "float"):
    casts.add_for("int decimal float", target, f"Cast(<$>, <{target}.target>)", weight=0.6)
    casts.add(target, f"Cast('digits', <{target}.target>)", weight=0.6)
    casts.add(target, f"Cast(<text>, <{target}.target>)", weight=0.1)
casts.add_for(TYPES, "text", "Cast(<$>, <text.target>)", weight=0.25)
casts.add("int", "Cast(<bool>, IntegerField())", weight=0.3)
casts.add("bool", "Cast(Cast(<int>, IntegerField()), BooleanField())", "Cast('digits', BooleanField())", weight=0.3)
casts.add_for("date time", "$", "Cast(<datetime>, <$.field>)")
casts.add("datetime", "Cast(<date>, DateTimeField())")
casts.add_for("date datetime time uuid bool", "$", "Cast(Cast(<$>, TextField()), <$.field>)", weight=0.3)
casts.add_for("date datetime time uuid duration", "$", "Cast('digits', <$.field>)", weight=0.05)
casts.add_for(TYPES, "$", "Cast(<$>, <$.field>)", weight=0.1)
