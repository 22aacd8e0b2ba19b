"""A condition that can raise is tested after those that cannot."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import permutations
from typing import Any

import pytest
from django.db import DataError, models
from django.db.models import Count, Exists, F, OuterRef, Q
from django.db.models.functions import Cast

from .databases import Databases, as_default, rolled_back
from .models import Model

RATING = F("points") / F("votes")
NUMBER = Cast("code", models.IntegerField())


class Genre(Model):
    has_numbers = models.BooleanField()
    size = models.IntegerField()


class Film(Model):
    genre = models.ForeignKey(Genre, models.CASCADE)
    points = models.IntegerField()
    votes = models.IntegerField()
    code = models.CharField(max_length=9)
    is_numbered = models.BooleanField()

    class Meta(Model.Meta):
        indexes = (
            models.Index(fields=["points", "code"], name="film_covering"),
            models.Index(100 / (F("points") + 1), name="film_inverse"),
        )


@pytest.fixture(scope="module")
def films(databases: Databases) -> Iterator[Any]:
    with as_default(databases.here):
        with databases.here.schema_editor() as editor:
            editor.create_model(Genre)
            editor.create_model(Film)
        Genre.objects.bulk_create(Genre(id=n, has_numbers=n == 1, size=n) for n in (1, 2, 3))
        rows = ((1, 1, 45, 10, "250", True), (2, 2, 45, 0, "7b", False), (3, 1, 20, 10, "12", True))
        Film.objects.bulk_create(Film(*row) for row in rows)
        yield Film.objects


def ids(rows: Any) -> list[int]:
    return sorted(rows.values_list("id", flat=True))


@pytest.mark.parametrize(
    "conditions",
    [
        (Q(rating__gte=4), Q(votes__gt=0)),
        (Q(rating=4), Q(votes=10)),
        (Q(rating__gte=4), ~Q(votes=0)),
        (Q(number__gt=100), Q(code__regex="^[0-9]+$")),
        (Q(number__gt=100), Q(is_numbered=True), Q(points=45)),
        (Q(number__gt=100), Q(genre__has_numbers=True), Q(points=45)),
        (Q(number__gt=100), Q(genre__size=1), Q(points=45)),
        (Q(number__gt=100), Q(votes=10), Q(points=45)),
        (Q(number__gt=100), Exists(Genre.objects.filter(id=OuterRef("genre"), has_numbers=True))),
        (Q(number__gt=100) | Q(rating=9), Q(genre__has_numbers=True), Q(points=45)),
        (Q(rating__gte=4, votes__gt=0) | Q(id=9),),
        (Q(rating__gte=4, genre=2) | Q(id=1), Q(votes__gt=0)),
        (Q(rating__gte=4) | Q(votes=0), ~Q(id=2) | Q(points=0)),
        (Q(inverse__lt=9), Q(code__regex="^[0-9]+$"), Q(excess__gt=0)),
    ],
)
def test_a_guard_protects_a_condition_in_any_order(films: Any, conditions: Any) -> None:
    rows = films.alias(rating=RATING, number=NUMBER, excess=NUMBER - 12, inverse=100 / (NUMBER - 12))
    for order in permutations(conditions):
        assert ids(rows.filter(*order)) == [1]
        assert ids(films.filter(id__in=rows.filter(*order))) == [1]
        with rolled_back():
            assert rows.filter(*order).update(points=1) == 1


def test_a_guard_protects_a_condition_of_a_join_and_of_extra(films: Any) -> None:
    good = models.FilteredRelation(
        "film", condition=Q(film__votes__gt=0, film__id__lt=F("film__points") / F("film__votes"))
    )
    assert list(Genre.objects.annotate(good=good).order_by("id").values_list("good__id", flat=True)) == [
        1,
        None,
        None,
    ]
    assert ids(films.extra(where=["points / votes >= 4", "votes > 0"])) == [1]


def test_a_guard_protects_a_condition_on_groups(films: Any) -> None:
    genres = Genre.objects.annotate(total=Count("film"), share=100 / Count("film"))
    assert ids(genres.filter(total__gt=0, share__lt=100)) == [1]


def test_a_condition_without_a_guard_still_raises(films: Any) -> None:
    with pytest.raises(DataError, match="division by zero"):
        ids(films.alias(rating=RATING).filter(rating__gte=4, genre__has_numbers=False))


def test_an_index_still_serves_a_condition_that_can_raise(films: Any) -> None:
    assert "film_inverse" in films.alias(x=100 / (F("points") + 1)).filter(x=2, is_numbered=True).explain()
    assert "film_covering (points=?)" in films.alias(x=NUMBER).filter(x=2, points=45, votes=10).explain()
    same = Genre.objects.filter(id=100 / OuterRef("points"), has_numbers=True)
    assert "PRIMARY KEY (rowid=?)" in films.filter(Exists(same)).explain()


def test_a_random_guard_is_drawn_only_once(films: Any) -> None:
    drawn = films.filter(votes__gt=0).order_by("?").values("id")[:1]
    rows = films.alias(rating=RATING).filter(id__in=drawn, rating__gt=0, votes__gt=0)
    assert str(rows.query).count("RAND()") == 1
