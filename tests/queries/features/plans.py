"""The queries whose SQL depends on the declared indexes, on one table with indexes and one without."""

from django.db import models
from django.db.models.functions import Upper

from ..grammar import Family
from ..models import Item, Model
from ..tables import Table, Values, add_table
from .base import each


class Ticket(Model):
    item = models.ForeignKey(
        Item, models.DO_NOTHING, null=True, db_index=False, db_constraint=False, related_name="+"
    )
    previous = models.ForeignKey("self", models.DO_NOTHING, null=True, db_index=False, related_name="later")
    done = models.BooleanField()
    urgent = models.BooleanField(null=True)
    title = models.CharField(max_length=12, null=True)
    level = models.IntegerField(null=True)
    cost = models.DecimalField(max_digits=8, decimal_places=2, null=True)
    due = models.DateField()

    class Meta(Model.Meta):
        abstract = True


class PlainTicket(Ticket):
    pass


class IndexedTicket(Ticket):
    class Meta(Model.Meta):
        indexes = [
            *(models.Index(fields=[name]) for name in ("item", "previous", "urgent", "cost", "title", "due")),
            models.Index(fields=["level", "-due"]),
            models.Index(fields=["done", "due"]),
            models.Index(fields=["due"], condition=models.Q(done=False), name="tickets_to_do"),
            models.Index(Upper("title"), name="ticket_title_upper"),
        ]


TITLES = [ascii(text) for text in ("", "a", "A", "ab", "é", "Éa", "ß", "SS", "ǆ", "ǅ", "a%", "a\U0010ffffz")]
for model in (PlainTicket, IndexedTicket):
    columns = {
        **dict.fromkeys(("item_id", "previous_id", "level"), Values(["1", "2", "3", "4"])),
        **dict.fromkeys(("done", "urgent"), Values(["True", "False"])),
        "title": Values(TITLES),
        "cost": Values(["'2.67'", "'10'", "'-0.05'", "'1.01'"]),
        "due": Values(["'2025-01-31'", "'2025-02-01'", "'2024-02-29'"]),
    }
    add_table(Table("plans", model, 14, columns))

plans = Family("plans")
plans.add("ticket.all", "IndexedTicket.objects", "IndexedTicket.objects", "PlainTicket.objects")
plans.add("ticket.title", *TITLES)
plans.add("ticket.truth", "True", "False")
plans.add("ticket.name", "level", "cost", "due", "title", "id", "item_id", "previous__level")
plans.add("ticket.order", "'<any.direction><ticket.name>'")
plans.add("ticket.slice", "[:3]", "[2:5]", "[:1]", "[3:]", "")
plans.add(
    "ticket.test",
    *each("Q({}=<ticket.truth>)", "done urgent previous__done previous__urgent later__urgent"),
    *each("Q({}=<ticket.title>)", "title__iexact title__istartswith previous__title__iexact"),
    *("Q(level=2)", "Q(cost__gt=1)", "Q(id__in=[])"),
)
plans.add(
    "ticket.test",
    "Q(Exists(<ticket.all>.filter(<ticket.term>, previous=OuterRef('pk'))))",
    "Q(Exists(<ticket.all>.filter(<ticket.term> | Q(level=OuterRef('level')), done=True, id=OuterRef('previous'))))",
    "Q(Exists(<ticket.all>.filter(<ticket.term>, previous__level=OuterRef('previous__level'))<ticket.slice>))",
)
plans.add("ticket.term", "<ticket.test>", "<ticket.test>", "~<ticket.test>")
plans.add(
    "ticket.rows",
    "<ticket.all>",
    "<ticket.all>.filter(<ticket.term>)",
    *each("<ticket.all>.filter(<ticket.term> {} <ticket.term>)", "& | ^"),
    "<ticket.all>.exclude(<ticket.term> | <ticket.term>)",
)
plans.add("ticket.extreme", *each("{}('<ticket.name>')", "Min Max"), weight=3)
plans.add("ticket.extreme", "Max('cost') - Min('cost')", "Min('level', default=7)", "Max('cost', filter=Q(level=1))")
plans.add(
    "ticket.total",
    *("Count('later')", "Sum('later__cost')", "Max('later__level')", "Count('previous__later')"),
    "Min('later__due', filter=Q(later__urgent=True))",
)
plans.add(
    "ticket.distinct",
    *each(
        "<ticket.rows>.order_by('<any.direction>{}', <ticket.order>, 'id').distinct('{}')",
        "level item_id title urgent cost due",
    ),
    *each(
        "<ticket.rows>.order_by('<any.direction>{}', '-due', <ticket.order>, '-id').distinct('{}', 'due')",
        "level item_id",
    ),
)
plans.add("ticket.column", "'title'", "'previous__cost'", "Upper('title')", "'item__code'", "Window(Count('id'))")
plans.add(
    "any.query",
    "<ticket.rows>.order_by('id').values_list('id')",
    "<ticket.rows>.aggregate(a=<ticket.extreme>, b=<ticket.extreme>)",
    "<ticket.rows>.annotate(n=<ticket.total>).order_by(<ticket.order>, '<any.direction>id')"
    ".values_list('id', 'n', <ticket.column>)<ticket.slice>",
    "<ticket.rows>.annotate(n=<ticket.total>).order_by('<any.direction>due').values_list('due')<ticket.slice>",
    "<ticket.rows>.values('id', 'later__level').annotate(n=<ticket.total>).order_by('id', 'later__level')",
    "<ticket.distinct>.values_list('id', <ticket.column>)<ticket.slice>",
    "<ticket.all>.filter(id__in=<ticket.distinct>.values('id')<ticket.slice>).order_by('id').values_list('id')",
    weight=0.6,
)
plans.add("any.write", "<ticket.rows>.update(level=9)", weight=0.3)
