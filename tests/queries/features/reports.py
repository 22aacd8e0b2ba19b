"""What queries compute without Python: times near the jumps of clocks, and decimals near halves and limits."""

from datetime import UTC, datetime, timedelta
from decimal import Decimal
from random import Random

from django.db import models
from django.db.models import F, Q
from django.db.models.functions import ExtractHour, Round, TruncDate
from django.utils import timezone

from ..grammar import NAMES, Family
from ..models import Model
from ..tables import Table, Values, add_table
from .base import each

JUMPS = {
    "Europe/Berlin": ("2024-03-31 01:00", "2021-10-31 01:00", "1980-04-06 01:00"),
    "America/Sao_Paulo": ("2018-11-04 03:00", "2019-02-17 02:00"),  # midnight is skipped
    "America/Havana": ("2020-11-01 05:00",),  # midnight is repeated
    "America/St_Johns": ("2009-11-01 02:31",),  # the clocks go back to the day before
    "Australia/Lord_Howe": ("2023-09-30 15:30",),  # by half an hour
    "Pacific/Apia": ("2011-12-30 10:00",),  # a day is missing
    "Asia/Kathmandu": ("1985-12-31 18:30", "2020-12-31 18:15"),
}


def moments_near_jumps(zone: str) -> list[datetime]:
    return [
        datetime.fromisoformat(jump).replace(tzinfo=UTC) + timedelta(minutes=minutes, microseconds=fraction)
        for jump in JUMPS[zone]
        for minutes in (-1440, -120, -60, -1, 0, 30, 59, 60, 1260, 1380, 1440)
        for fraction in (-1, 0)
    ]


class Sold(Model):
    at = models.DateTimeField(null=True)
    paid = models.DateTimeField(null=True)
    wait = models.DurationField(null=True)
    price = models.DecimalField(max_digits=12, decimal_places=2, null=True)
    cost = models.DecimalField(max_digits=19, decimal_places=4, null=True)
    n = models.IntegerField()

    class Meta(Model.Meta):
        abstract = True


class Sale(Sold):
    pass


class IndexedSale(Sold):
    class Meta(Model.Meta):
        indexes = (
            models.Index(fields=["paid"], name="sale_paid"),
            models.Index(TruncDate("at"), name="sale_day"),
            models.Index(ExtractHour("at"), name="sale_hour"),
            models.Index(F("paid") - F("at"), name="sale_delay"),
            models.Index(F("price") * F("n"), name="sale_amount"),
            models.Index(Round(F("price") / Decimal("1.19"), 2), name="sale_net"),
            models.Index(fields=["n"], condition=Q(cost__gt=F("price") * 2), name="sale_loss"),
        )


def _decimals(places, digits):
    """Return decimals of up to so many digits: random ones, and those at which a quotient's places change."""
    random = Random(digits)
    counts = [random.randrange(-(10**size) // 4, 10**size) or 1 for size in range(1, digits + 1) for _ in range(9)]
    counts += [first * 10**size - less for first in (1, 2, 4) for size in range(1, digits) for less in (0, 1)]
    return [f"D('{Decimal(count).scaleb(-places)}')" for count in counts]


def _in_zone(zone, rows):
    with timezone.override(zone):
        return list(rows)


NAMES["in_zone"] = _in_zone
_MOMENTS = [moment for zone in JUMPS for moment in moments_near_jumps(zone)]
_COLUMNS = {
    **dict.fromkeys(("at", "paid"), Values([f"datetime.fromisoformat('{moment}')" for moment in _MOMENTS])),
    "wait": Values(each("timedelta({})", "0 1 -1 0,0,1 0,0,-1 0,3599.5 400,1,999999")),
    "price": Values(_decimals(2, 8), [*_decimals(2, 12), "D(0)"]),
    "cost": Values(_decimals(4, 9), [*_decimals(4, 15), *["D(10**15 - 1)", "D(-10**14)"] * 20]),
    "n": Values(each("{}", "1 2 3 -3 8 40"), each("{}", "0 9999 10000 2000000000")),
}
for _model in (Sale, IndexedSale):
    add_table(Table("reports", _model, 30, _COLUMNS))

reports = Family("reports")
reports.add("sale.rows", "Sale.objects", "IndexedSale.objects")
reports.add("sale.zone", "'UTC'", *map(repr, JUMPS))
reports.add("sale.day", *sorted({f"date({at.year}, {at.month}, {at.day})" for at in _MOMENTS}))
reports.add("sale.time", "at", "paid")
reports.add("sale.moment", "'<sale.time>'", "'at'", "Coalesce('at', 'paid')", "F('at') + F('wait')")
reports.add(
    "sale.part",
    *each("Trunc{}", "Date Year Quarter Month Week Day Hour Minute Second Time"),
    *each("Extract{}", "Year IsoYear Quarter Month Week Day WeekDay IsoWeekDay Hour Minute Second"),
)
reports.add(
    "sale.filter",
    "<sale.time>__date__<any.operator>=<sale.day>",
    "<sale.time>__date__range=(<sale.day>, <sale.day>)",
    "<sale.time>__date__in=[<sale.day>, <sale.day>, <sale.day>]",
    "paid__date__<any.operator>=TruncDate('at')",
    "paid__<any.operator>=F('at') + timedelta(days=1)",
)
reports.add("money", "F('price')", "F('cost')", "(F('price') * F('n'))", leaf=True)
reports.add("money.operand", "<money>", "F('n')", *each("D('{}')", "1.19 0.08 100 100 2.5 8 -2.0 12345.6"))
reports.add("money", *each("(<money> {} <money.operand>)", "+ - * / / %"), "Round(<money> / <money.operand>, 2)")
reports.add("money", "Round(<money>, 1)", "Round(<money> - <money> / <money.operand>, 2)", "Floor(<money>)")
reports.add("money", "Coalesce(<money>, D(0))", "Greatest(<money>, <money>)", "Abs(<money>)", weight=0.5)
reports.add("money", "Case(When(n__gt=2, then=<money>), default=D('0.5'))", "NullIf(<money>, D(1))", weight=0.5)
reports.add("money", "Cast(Cast(<money>, TextField()), DecimalField(max_digits=14, decimal_places=3))", weight=0.5)
reports.add("money.total", *each("{}(<money>)", "Sum Sum Avg Max Min"), "Sum(<money>, filter=Q(n__lt=8))")
reports.add("money.total", "Avg(Extract(F('wait'), 'epoch') / 3600)", weight=0.2)
reports.add("money.report", "<money.total>", "Round(<money.total>, 2)", "<money.total> / Count('id')")
reports.add(
    "any.query",
    "in_zone(<sale.zone>, <sale.rows>.order_by('id').values_list(<sale.part>(<sale.moment>)))",
    "in_zone(<sale.zone>, <sale.rows>.values('n').annotate(v=<sale.part>(Min('at'))).order_by('n'))",
    *each("in_zone(<sale.zone>, <sale.rows>.{}(<sale.filter>).order_by('id').values_list('id'))", "filter exclude"),
    "<sale.rows>.order_by('id').values_list(<money>)",
    "<sale.rows>.values('n').annotate(v=<money.report>).order_by('n')",
    "<sale.rows>.values('n').annotate(v=<money.report>).filter(v__gt=20).aggregate(Sum('v'))",
    "<sale.rows>.order_by('id').values_list(Window(<money.total>, order_by='id', frame=RowRange(-2, 0)))",
)
reports.add("any.write", "<sale.rows>.update(price=<money>)")
