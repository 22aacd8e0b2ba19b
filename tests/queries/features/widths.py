"""Aggregates of columns of every width, in groups of only NULLs or no rows, wherever an aggregate can stand."""

from django.db import models

from ..grammar import Family
from ..models import Model
from ..tables import Table, Values, add_table
from .base import each

DECIMALS = {"d3": (3, 0), "d4": (4, 2), "d5": (5, 3), "d10": (10, 2), "d12": (12, 6), "d15": (15, 2), "d20": (20, 4)}
INTEGERS = {"i16": models.SmallIntegerField, "i32": models.IntegerField, "i64": models.BigIntegerField}


class Bill(Model):
    total = models.DecimalField(max_digits=14, decimal_places=2, null=True)


class Charge(Model):
    bill = models.ForeignKey(Bill, models.CASCADE, related_name="charges")


_COLUMNS = {"bill_id": lambda number: str(min(number, 5 + number % 2))}  # four bills have one row, and two have none
for _name, (_digits, _places) in DECIMALS.items():
    Charge.add_to_class(_name, models.DecimalField(max_digits=_digits, decimal_places=_places, null=True))
    _greatest = f"D('{'9' * min(_digits, 15)}e-{_places}')"
    _usual = [f"D('{count}e-{_places}')" for count in (1, 7, -25, 100, 119, 700, 999, 10 ** (_digits // 2 + 1) + 3)]
    _COLUMNS[_name] = Values(_usual, [_greatest, f"-{_greatest}", "D(0)"])
for _name, _field in INTEGERS.items():
    Charge.add_to_class(_name, _field(null=True))
    _COLUMNS[_name] = Values(each("{}", "1 2 -3 19 1000"), ["0", f"2**{_name[1:]} // 2 - 1"])
add_table(Table("widths", Bill, 8, {"total": Values(["D(1)"])}))
add_table(Table("widths", Charge, 12, _COLUMNS))

widths = Family("widths")
widths.add("charge.decimal", *(f"F('{name}')" for name in DECIMALS))
widths.add("charge.factor", "<charge.decimal>", "<amount>", "(1 - <charge.decimal>)", "(1 + <charge.decimal> / 100)")
widths.add("charge.factor", *(f"F('{name}')" for name in INTEGERS), "D('1.19')", "4", weight=0.6)
widths.add("amount", "<charge.decimal>", *each("(<charge.decimal> * F('{}'))", " ".join(INTEGERS)), leaf=True)
widths.add("amount", *each("(<amount> {} <charge.factor>)", "* * / / + -"))
widths.add("amount", "Round(<amount>, 2)", "Coalesce(<amount>, <amount>)", "Abs(<amount>)", weight=0.3)
widths.add("charge.only", "", "", ", filter=Q(i16__gt=1)", ", filter=Q(id=0)")
widths.add("charge.aggregate", *each("{}(<amount><charge.only>)", "Sum Sum Sum Avg Avg Min Max StdDev Variance"))
widths.add("charge.total", "<charge.aggregate>", weight=5)
widths.add(
    "charge.total",
    *each("Cast(<charge.aggregate>, {})", "DecimalField(max_digits=30, decimal_places=3)|TextField()", "|"),
    *each("{}(<charge.aggregate>)", "Abs Floor"),
    *(
        "Round(<charge.aggregate>, 2)",
        "Coalesce(<charge.aggregate>, D(-1))",
        "<charge.aggregate> * 100 / Count('id')",
    ),
    weight=0.5,
)
widths.add("charge.number", "<charge.aggregate>", "Round(<charge.aggregate>, 2)", "<charge.aggregate> + D('0.5')")
widths.add("charge.groups", "Charge.objects.values('bill').annotate(v=<charge.total>)")
widths.add("bill.charges", "Charge.objects.filter(bill=OuterRef('pk')).values('bill')")
widths.add(
    "any.query",
    "<charge.groups>.order_by('bill')",
    "<charge.groups>.distinct().order_by('bill')",
    "<charge.groups>.filter(v__isnull=<bool.value>).order_by('bill').values_list('bill')",
    "Charge.objects.values('bill').annotate(v=<charge.number>).aggregate(Max('v'), Sum('v'), Count('v'))",
    "Charge.objects.values('bill').annotate(v=<charge.number>).union("
    "Charge.objects.values(k=F('bill') + 10).annotate(v=<charge.number>), all=True).order_by('bill')",
    *each(
        "Charge.objects.{}.aggregate(v=<charge.total>)", "all() filter(id=0) order_by('id')[:1] order_by('id')[:9]"
    ),
    "Bill.objects.order_by('id').values_list(Subquery(<bill.charges>.annotate(v=<charge.total>).values('v')))",
    "Bill.objects.annotate(v=Cast(Avg(F('charges__d10') * F('charges__i64')), FloatField())).order_by('id').values()",
    "Charge.objects.order_by('id').values_list(Window(<charge.aggregate>, partition_by='bill'))",
    "Charge.objects.order_by('id').values_list(Window(<charge.aggregate>, order_by='id', frame=RowRange(-1, 0)))",
    weight=0.7,
)
widths.add("any.write", "Bill.objects.update(total=Subquery(<bill.charges>.annotate(v=<charge.number>).values('v')))")
