"""What the shop's pages, its admin and its reports ask."""

from __future__ import annotations

import hashlib
import re
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import cache
from zoneinfo import ZoneInfo

from django.contrib.auth.models import User
from django.contrib.postgres.search import SearchQuery, SearchRank
from django.core.paginator import Paginator
from django.db.models import (
    Avg,
    Case,
    Count,
    Exists,
    F,
    IntegerField,
    Max,
    Min,
    OuterRef,
    Prefetch,
    Q,
    QuerySet,
    Subquery,
    Sum,
    When,
    Window,
)
from django.db.models.fields.json import KT
from django.db.models.functions import (
    Cast,
    Coalesce,
    ExtractHour,
    ExtractWeekDay,
    Lower,
    Rank,
    Round,
    TruncDate,
    TruncMonth,
    TruncQuarter,
    TruncWeek,
)
from django.test import Client

from .models import Customer, Event, Line, Order, Product

customers, products, orders, lines, events = (model.objects for model in (Customer, Product, Order, Line, Event))
MONTH = datetime(2025, 12, 1, tzinfo=UTC)


def word(n: int) -> str:
    """Return what word() in fill.sql returns."""
    return hashlib.md5(str(n).encode()).hexdigest()[: 5 + n % 4].translate(str.maketrans("0123456789", "ioulmnprtk"))


@cache
def staff() -> Client:
    client = Client()
    client.force_login(User.objects.get())
    return client


def admin(path: str) -> list[str]:
    """Return the ids on a list of the admin."""
    response = staff().get(f"/admin/shop/{path}")
    assert response.status_code == 200
    return re.findall(r"/(\d+)/change/", response.content.decode())


def third_page(rows: QuerySet) -> tuple[int, list[object]]:
    paginator = Paginator(rows, 25)
    return paginator.count, list(paginator.page(3))


def ranked(query: SearchQuery) -> QuerySet:
    return products.filter(vector=query).annotate(rank=SearchRank(F("vector"), query)).order_by("-rank", "pk")[:20]


EMAIL = f"{word(4321)}4321@example.org"
CASES = {
    "page: customer by uuid": lambda: customers.get(uuid=hashlib.md5(b"77").hexdigest()),
    "page: log in by email, any case": lambda: customers.get(email__iexact=EMAIL.upper()),
    "page: my orders, with lines": lambda: (
        orders.filter(customer=77).order_by("-placed").prefetch_related("line_set__product")[:20]
    ),
    "page: a category by price": lambda: products.filter(category=7, stock__gt=0).order_by("price", "pk")[:24],
    "page: a range of prices": lambda: products.filter(price__range=(Decimal("19.90"), 21)).order_by("price", "pk")[
        :24
    ],
    "page: completion of a number": lambda: products.filter(sku__startswith="SKU-00012").order_by("sku")[:10],
    "page: others also bought": lambda: (
        products.filter(line__order__line__product=4000).annotate(n=Count("pk")).order_by("-n", "pk")[:5]
    ),
    "page: customers with their last order": lambda: (
        customers.annotate(
            last=Subquery(orders.filter(customer=OuterRef("pk")).order_by("-placed").values("total")[:1])
        )
        .order_by("-pk")
        .values_list("pk", "last")[:50]
    ),
    "page: orders with their number of lines": lambda: (
        orders.annotate(n=Count("line")).order_by("-pk").values_list("pk", "n")[:50]
    ),
    "page: products with their sales": lambda: products.annotate(n=Sum("line__quantity")).order_by("-pk")[:24],
    "page: flagged orders": lambda: orders.filter(flagged=True).order_by("pk"),
    "page: next events to handle": lambda: events.filter(done=False).order_by("at")[:10],
    "page: event by payment id": lambda: events.get(data__payment="pay_12345"),
    "page: first and last order": lambda: orders.aggregate(Min("placed"), Max("placed")),
    "page: last order of each customer": lambda: orders.order_by("customer_id", "-placed").distinct("customer_id")[
        :50
    ],
    "page: orders of one day": lambda: orders.filter(placed__date=date(2025, 6, 3)).count(),
    "page: page 200 of the orders": lambda: orders.select_related("customer").order_by("-placed")[10000:10050],
    "page: paginated orders with their value": lambda: third_page(
        orders.filter(status="shipped")
        .select_related("customer")
        .annotate(value=Sum(F("line__price") * F("line__quantity")))
        .order_by("-pk")
    ),
    "page: newest orders with their items": lambda: orders.annotate(items=Sum("line__quantity")).order_by("-placed")[
        :25
    ],
    "page: products that were ever returned": lambda: (
        products.filter(category=7, line__order__status="returned").distinct().order_by("-pk")[:24]
    ),
    "page: three last orders for each customer": lambda: [
        each.last
        for each in customers.order_by("-pk").prefetch_related(
            Prefetch("order_set", orders.order_by("-placed")[:3], "last")
        )[:50]
    ],
    "page: the previous order": lambda: orders.get(pk=20_000).get_previous_by_placed(),
    "page: recently seen customers": lambda: customers.filter(active=True).order_by(
        F("last_seen").desc(nulls_last=True), "pk"
    )[:20],
    "page: last shipped returns": lambda: orders.filter(status="returned").order_by("-shipped", "-pk")[:20],
    "page: orders that need attention": lambda: orders.filter(Q(flagged=True) | Q(status="new")).order_by(
        Case(When(flagged=True, then=0), default=1), "placed"
    )[:50],
    "page: archive of a month": lambda: orders.filter(placed__year=2025, placed__month=3).dates("placed", "day"),
    "page: customers by name, any case": lambda: customers.order_by(Lower("name"), "pk")[:50],
    "page: events of several payments": lambda: events.filter(
        data__payment__in=["pay_17", "pay_4000", "pay_31000"]
    ).order_by("pk"),
    "search: a rare word": lambda: ranked(SearchQuery(word(3000), config="english")),
    "search: two words": lambda: ranked(
        SearchQuery(f"{word(20)} {word(150)}", config="english", search_type="websearch")
    ),
    "search: a common word": lambda: ranked(SearchQuery(word(12), config="english")),
    "search: a phrase": lambda: ranked(SearchQuery(f"{word(3)} {word(150)}", config="english", search_type="phrase")),
    "search: a similar word": lambda: products.filter(name__trigram_word_similar=word(2003)).count(),
    "search: a misspelt name": lambda: products.filter(name__trigram_similar=f"{word(2003)}x {word(3)}").order_by(
        "pk"
    )[:20],
    "search: part of a name": lambda: customers.filter(name__icontains=word(5003)).order_by("pk"),
    "search: a tag": lambda: products.filter(tags__contains=[word(700)]).count(),
    "search: an attribute": lambda: products.filter(attributes__contains={"brand": word(17)}).count(),
    "search: events of a campaign": lambda: events.filter(data__contains={"source": {"campaign": 17}}).count(),
    "admin: orders, by date": lambda: admin("order/"),
    "admin: orders of a year": lambda: admin("order/?placed__year=2025"),
    "admin: lines": lambda: admin("line/"),
    "admin: search for a customer": lambda: admin(f"customer/?q={word(4321)}"),
    "admin: events, with facets": lambda: admin("event/?_facets=1"),
    "admin: orders of an email": lambda: admin(f"order/?q={EMAIL}"),
    "admin: two words in the products": lambda: admin(f"product/?q={word(300)}+{word(20)}"),
    "report: revenue by month": lambda: (
        orders.values_list(TruncMonth("placed")).annotate(Sum("total")).order_by(TruncMonth("placed"))
    ),
    "report: orders by weekday": lambda: (
        orders.values(day=ExtractWeekDay("placed")).annotate(Count("pk")).order_by("day")
    ),
    "report: revenue by country": lambda: (
        orders.values("customer__country").annotate(Sum("total"), Avg("total")).order_by("customer__country")
    ),
    "report: revenue by category": lambda: (
        lines.values("product__category").annotate(sum=Sum(F("price") * F("quantity"))).order_by("-sum")
    ),
    "report: this month's best sellers": lambda: (
        lines.filter(order__placed__gte=MONTH)
        .values("product")
        .annotate(n=Sum("quantity"))
        .order_by("-n", "product")[:10]
    ),
    "report: best customers": lambda: customers.annotate(spent=Sum("order__total", default=0)).order_by("-spent")[
        :10
    ],
    "report: customers without orders": lambda: customers.filter(
        ~Exists(orders.filter(customer=OuterRef("pk")))
    ).count(),
    "report: late deliveries": lambda: orders.filter(shipped__gt=F("placed") + timedelta(days=4)).count(),
    "report: net revenue": lambda: orders.aggregate(net=Sum(Round(F("total") / Decimal("1.19"), 2))),
    "report: events by channel": lambda: (
        events.values("data__source__channel").annotate(n=Count("pk")).order_by("data__source__channel")
    ),
    "report: export of 30,000 orders": lambda: sum(order.total for order in orders.order_by("pk")[:30000].iterator()),
    "report: dashboard of the last 30 days": lambda: (
        orders.filter(placed__date__gte=MONTH.date())
        .values(day=TruncDate("placed"))
        .annotate(
            buyers=Count("customer", distinct=True),
            returned=Coalesce(Sum("total", filter=Q(status="returned")), Decimal(0)),
            basket=Sum("total") / Count("pk"),
        )
        .order_by("day")
    ),
    "report: delivery time by week": lambda: (
        orders.values(week=TruncWeek("placed")).annotate(time=Max(F("shipped") - F("placed"))).order_by("week")
    ),
    "report: events by hour in New York": lambda: (
        events.values("kind", hour=ExtractHour("at", tzinfo=ZoneInfo("America/New_York")))
        .annotate(Count("pk"))
        .order_by("kind", "hour")
    ),
    "report: cohorts by quarter": lambda: (
        orders.values(cohort=TruncQuarter("customer__joined"), year=F("placed__year"))
        .annotate(discounted=Sum(Case(When(total__gt=100, then=F("total") * 95 / 100), default="total")))
        .order_by("cohort", "year")
    ),
    "report: running total and rank": lambda: (
        orders.filter(placed__gte=MONTH)
        .values_list(Window(Sum("total"), order_by="placed"), Window(Rank(), order_by="-total"))
        .order_by("-placed")[:100]
    ),
    "report: customers with large baskets": lambda: (
        customers.annotate(basket=Avg("order__total"), n=Count("order")).filter(basket__gt=300, n__gte=3).count()
    ),
    "report: amounts in the events' documents": lambda: (
        events.filter(data__amount__gte=100)
        .values(channel=KT("data__source__channel"))
        .annotate(sum=Sum(Cast(KT("data__amount"), IntegerField())))
        .order_by("channel")
    ),
    "order: customers by email": lambda: customers.order_by("email").values_list("email")[:50],
    "order: the next page by email": lambda: customers.filter(email__gt="n").order_by("email")[:50],
    "order: first and last email": lambda: customers.aggregate(Min("email"), Max("email")),
    "order: customers by name, without an index": lambda: customers.order_by("name", "pk")[:50],
    "order: products by number, with their sales": lambda: products.annotate(n=Count("line")).order_by("-sku")[:24],
    "order: a category by name": lambda: products.filter(category=7).order_by("name", "pk")[:24],
    "order: an export of 5,000 by name": lambda: products.order_by("name", "pk").values_list("name")[:5000],
    "order: the values of a filter": lambda: orders.values_list("status").distinct().order_by("status"),
}
