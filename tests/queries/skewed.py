"""A shop of some thousand skewed rows, with fresh, old or missing statistics, and the templates of its queries."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from decimal import Decimal
from random import Random
from typing import Any

from django.contrib.postgres.fields import ArrayField
from django.contrib.postgres.indexes import GinIndex, OpClass
from django.contrib.postgres.search import SearchQuery, SearchVector
from django.db import models
from django.db.models.functions import Upper

from .features.base import each
from .grammar import NAMES, Family
from .models import Model

STATISTICS = ("fresh", "old", "missing")
WORDS = ("red", "green", "blue", "black")


class Buyer(Model):
    vip = models.BooleanField(db_index=True)
    email = models.TextField()
    city = models.IntegerField(db_index=True)
    tags = ArrayField(models.TextField())

    class Meta(Model.Meta):
        indexes = (models.Index(Upper("email"), name="buyer_email"), GinIndex(fields=["tags"], name="buyer_tags"))


class Purchase(Model):
    buyer = models.ForeignKey(Buyer, models.DO_NOTHING, related_name="purchases", db_constraint=False)
    paid = models.BooleanField()
    sent = models.BooleanField()
    state = models.IntegerField(db_index=True)
    at = models.DateTimeField(db_index=True)
    total = models.DecimalField(max_digits=8, decimal_places=2)
    note = models.TextField()
    tags = ArrayField(models.TextField())

    class Meta(Model.Meta):
        indexes = (
            models.Index(fields=["paid"], name="purchase_paid"),
            models.Index(fields=["sent", "at"], name="purchase_sent"),
            models.Index(fields=["state", "-at"], name="purchase_state"),
            GinIndex(fields=["tags"], name="purchase_tags"),
            GinIndex(OpClass(Upper("note"), "gin_trgm_ops"), name="purchase_trigrams"),
            GinIndex(SearchVector("note", config="simple"), name="purchase_words"),
        )


class Parcel(Model):
    purchase = models.ForeignKey(Purchase, models.DO_NOTHING, related_name="parcels", db_constraint=False)
    lost = models.BooleanField(db_index=True)
    weight = models.IntegerField()


MODELS = (Buyer, Purchase, Parcel)
NAMES.update({model.__name__: model for model in MODELS}, words=lambda text: SearchQuery(text, config="simple"))


def rows(seed: str) -> list[list[Any]]:
    """Return the rows of each model. The seed decides which values are rare, and whether they lie together."""
    random = Random(seed)

    def column(count: int, values: Any) -> list[Any]:
        values, power = random.sample(values, len(values)), random.choice((0, 1, 2, 3, 7))
        found = random.choices(values, [(place + 1) ** -power for place in range(len(values))], k=count)
        return sorted(found, reverse=random.random() < 0.5) if random.random() < 0.3 else found

    def keys(count: int, most: int) -> list[int]:
        power = random.choice((1, 1, 2, 5))  # a few parents may have most of the children
        return [1 + int(most * random.random() ** power) for _ in range(count)]

    def made(model: Any, **columns: list[Any]) -> list[Any]:
        values = enumerate(zip(*columns.values(), strict=True), 1)
        return [model(id=number, **dict(zip(columns, row, strict=True))) for number, row in values]

    buyers, count, truths = random.choice((40, 600, 2000)), 4000, [True, False]
    tags = [["gift"], ["book"], ["gift", "toy"], ["toy"], [], ["food"], ["tool"]]
    minutes = random.sample(range(0, 500_000, 100), count)
    minutes.sort(key=random.choice([int, hash, str]))
    return [
        made(
            Buyer,
            vip=column(buyers, truths),
            email=[f"{word}{number % 50}@x.org" for number, word in enumerate(column(buyers, WORDS))],
            city=column(buyers, range(20)),
            tags=column(buyers, tags),
        ),
        made(
            Purchase,
            buyer_id=keys(count, buyers),
            paid=column(count, truths),
            sent=column(count, truths),
            state=column(count, range(5)),
            at=[datetime(2025, 1, 1, tzinfo=UTC) + timedelta(minutes=each) for each in minutes],
            total=[Decimal(random.randrange(10_000)) / 100 for _ in range(count)],
            note=[f"{word} w{random.randrange(300)}" for word in column(count, WORDS)],
            tags=column(count, tags),
        ),
        made(Parcel, purchase_id=keys(count, count), lost=column(count, truths), weight=column(count, range(9))),
    ]


skewed = Family("skewed")
skewed.add("shop.tag", "'gift'", "'book'", "'toy'")
skewed.add("shop.word", *WORDS[:3], "w17")
skewed.add("shop.slice", "", "[:1]", "[:20]", "[300:320]")
skewed.add("buyer.lookup", "vip=<bool.value>", "tags__contains=[<shop.tag>]", weight=2)
skewed.add("buyer.lookup", "city=3", "id=1", "id=30", "id__lt=300", "id__in=range(1, 400, 2)", weight=0.5)
skewed.add("buyer.lookup", "email__iexact='Red7@x.org'", "email__istartswith='<shop.word>'")
skewed.add("purchase.lookup", "paid=<bool.value>", "sent=<bool.value>", "tags__contains=[<shop.tag>]", weight=3)
skewed.add("purchase.lookup", "note__icontains='<shop.word>'", "note__search=words('<shop.word>')")
skewed.add("purchase.lookup", *each("at__date{}=date(2025, 6, 3)", "|__gte|__lt", "|"), "at__month=3", weight=0.5)
skewed.add("purchase.lookup", "state=2", "total__lt=50", "buyer_id=30", "buyer_id__in=range(1, 400, 2)", weight=0.7)
skewed.add("purchase.lookup", "id__in=Purchase.objects.filter(<purchase.own>)", "id=77", weight=0.7)
skewed.add("purchase.search", *each("tags__{}=[<shop.tag>]", "contains overlap"), "note__icontains='<shop.word>'")
skewed.add("buyer.step", *each(".filter(purchases__<purchase.{}>).filter(purchases__<purchase.{}>)", "search lookup"))
skewed.add("purchase.own", "total__lt=50", "paid=<bool.value>", "tags__overlap=[<shop.tag>]")
skewed.add("parcel.lookup", "lost=<bool.value>", "lost=<bool.value>", "weight=4")
skewed.add("buyer.purchases", "Purchase.objects.filter(<purchase.lookup>).filter(buyer=OuterRef('pk'))")
skewed.add("buyer.test", "Q(<buyer.lookup>)", "Q(purchases__<purchase.lookup>)", weight=3)
skewed.add("buyer.test", "Q(Exists(<buyer.purchases>))", weight=2)
skewed.add("buyer.test", "Q(id__in=Purchase.objects.filter(<purchase.lookup>).values('buyer'))")
skewed.add("purchase.test", "Q(<purchase.lookup>)", weight=4)
skewed.add("purchase.test", "Q(buyer__<buyer.lookup>)", "Q(parcels__<parcel.lookup>)")
skewed.add(
    "purchase.test",
    "Q(Exists(Parcel.objects.filter(<parcel.lookup>, purchase=OuterRef('pk'))))",
    "Q(Exists(Buyer.objects.filter(<buyer.lookup>, pk=OuterRef('buyer'))))",
    weight=0.5,
)
skewed.add(
    "parcel.test", "Q(<parcel.lookup>)", "Q(purchase__<purchase.lookup>)", "Q(purchase__buyer__<buyer.lookup>)"
)
for _name, _orders in {
    "buyer": "id city email",
    "purchase": "id at total buyer__city",
    "parcel": "id purchase__at",
}.items():
    _all = f"{_name.title()}.objects"
    skewed.add_for(_name, "$.step", ".filter(<$.test>)", weight=5)
    skewed.add_for(_name, "$.step", ".exclude(<$.test>)", ".filter(<$.test> | <$.test>)")
    skewed.add_for(_name, "$.rows", f"{_all}<$.step>", f"{_all}<$.step><$.step>", weight=3)
    skewed.add_for(_name, "$.rows", f"{_all}.all()", f"{_all}<$.step><$.step><$.step>", weight=0.5)
    skewed.add_for(_name, "$.order", *each("'<any.direction>{}', 'id'", _orders))
    skewed.add_for(
        _name,
        "shop.query",
        *each("<$.rows>.{}", "count() exists() distinct().count()"),
        *["<$.rows>.order_by(<$.order>).values_list('id')<shop.slice>"] * 3,
        weight=0.4 if _name == "parcel" else 1,
    )
skewed.add(
    "purchase.first",
    *each("order_by('{}', '<any.direction>at', 'id').distinct('{}')", "buyer_id buyer_id state"),
    "order_by('buyer_id', 'state', 'total', 'id').distinct('buyer_id', 'state')",
)
skewed.add("shop.query", "<purchase.rows>.<purchase.first>.values_list('id')<shop.slice>", weight=3)
skewed.add(
    "shop.query",
    "<buyer.rows>.annotate(v=Subquery(<buyer.purchases>.order_by('-at').values('total')[:1]))"
    ".order_by(<buyer.order>).values_list('id', 'v')<shop.slice>",
    "<buyer.rows>.annotate(n=Count('purchases')).order_by(<buyer.order>).values_list('id', 'n')<shop.slice>",
    "<purchase.rows>.select_related('buyer').order_by(<purchase.order>).values_list('id', 'buyer__email')[:20]",
    "<purchase.rows>.aggregate(Min('at'), Max('at'), Max('buyer'))",
    "<purchase.rows>.values(m=TruncMonth('at')).annotate(Sum('total'), Avg('total')).order_by('m')",
    "<buyer.rows>.update(city=F('city'))",
    "<purchase.rows>.filter(total__lt=1).update(state=9)",
)
