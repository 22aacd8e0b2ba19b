"""Full-text search, trigrams and unaccent through the ORM, as sites use them, compared with PostgreSQL."""

from __future__ import annotations

from random import Random

import pytest
from django.contrib.postgres.search import (
    SearchHeadline,
    SearchQuery,
    SearchRank,
    SearchVector,
    SearchVectorField,
    TrigramSimilarity,
)
from django.db import NotSupportedError, OperationalError, ProgrammingError, connection, models
from django.db.models import F, Func, OuterRef, Subquery, Value
from django.db.models.functions import Cast, Round
from django.test.utils import CaptureQueriesContext

from django_raftsqlite.backend.functions.search import configurations, vectors
from django_raftsqlite.core.sqlite.determinism import stemmer
from django_raftsqlite.ops.checks import contrib
from tests.support import search_comparison

from .databases import answer_of, as_default
from .models import Model


class Story(Model):
    title = models.TextField(default="")
    language = models.CharField(max_length=10, default="english")
    vector = SearchVectorField(null=True)


class Generated(Model):
    title = models.TextField()
    data = models.JSONField(default=dict)
    vector = models.GeneratedField(
        expression=SearchVector("title", config="english", weight="A")
        + SearchVector(models.fields.json.KT("data__text"), config="simple"),
        output_field=SearchVectorField(),
        db_persist=True,
    )


class Unaccented(Func):
    function = "unaccent"


def ids(rows):
    return list(rows.order_by("id").values_list("id", flat=True))


@pytest.fixture(scope="module", autouse=True)
def _extensions(databases):
    with as_default(databases.postgresql), connection.cursor() as cursor:
        cursor.execute("CREATE EXTENSION IF NOT EXISTS pg_trgm; CREATE EXTENSION IF NOT EXISTS unaccent")


def test_a_stored_vector_is_matched_exactly_although_sqlite_looks_first(databases):
    draw = Random(1)
    odd = [r"'a''cat' 'cat''s' 'x cat' 'c*t' 'c[a]t' 'a\\cat'", "scat cats", "", None]
    vectors = [*odd, *(search_comparison.vector(draw) for _ in range(30))]
    queries = [search_comparison.raw_query(draw) for _ in range(150)]

    def search():
        Story.objects.bulk_create(Story(vector=vector) for vector in vectors)
        found = [SearchQuery(query, search_type="raw") for query in queries]
        return [(ids(Story.objects.filter(vector=each)), ids(Story.objects.exclude(vector=each))) for each in found]

    assert len({str(each) for each in databases.same(search, Story).value}) > 50


def test_one_word_is_ranked_exactly_and_calls_python_only_where_it_repeats(databases, monkeypatch):
    plain = [*(f"é:{place} a:1 ü:2" for place in ("3", "16383A", "12B", "7C")), "a:1", "", None]
    others = ["é:2", "a:1 é:2A", "a é ü", "a:1 é:2,3A ü:4", "a:1 'b ''é'':2 ':5 'é é':3 éé:4"]

    def ranked(vectors):
        Story.objects.bulk_create(Story(vector=vector) for vector in vectors)
        options = [{}, {"weights": [0.3, 0.0, 0.7, 0.9]}, {"cover_density": True}]
        ranks = [SearchRank(F("vector"), SearchQuery("é", config="simple"), **each) for each in options]
        return Story.objects.order_by("id").values_list(*ranks)

    databases.same(lambda: ranked(others), Story)
    seen, find = [], vectors.find
    monkeypatch.setattr(vectors, "find", lambda text, *term: seen.append(text) or find(text, *term))
    databases.same(lambda: ranked(plain), Story)
    assert not [text for text in seen if "'a'" in text]


def test_text_is_stored_in_the_form_that_postgresql_gives_a_vector(databases):
    def store():
        Story.objects.create(vector="rat:2,1a 12 fat")
        Story.objects.create(vector="12")
        Story.objects.create(vector=Value("b a"))
        Story.objects.create(title="z y:1")
        Story.objects.filter(id=4).update(vector=Cast("title", SearchVectorField()))
        posts = list(Story.objects.order_by("id"))
        posts[0].save()
        Story.objects.bulk_update(posts, ["vector"])
        return Story.objects.order_by("id").values_list("vector", flat=True)

    assert databases.same(store, Story).value == ["'12' 'fat' 'rat':1A,2", "'12'", "'a' 'b'", "'y':1 'z'"]
    assert isinstance(databases.same(lambda: Story.objects.create(vector="a:b"), Story).error, ProgrammingError)


def test_a_generated_vector_follows_its_row(databases):
    def change():
        row = Generated.objects.create(title="Flying foxes", data={"text": "The dogs"})
        Generated.objects.update(title="Running")
        return row.vector, Generated.objects.get().vector, ids(Generated.objects.filter(vector="runs"))

    assert databases.same(change, Generated).value[1:] == ["'dogs':3 'run':1A 'the':2", [1]]


def test_assigning_a_source_to_itself_gives_a_generated_vector_the_new_stems(databases, monkeypatch):
    def upgrade():
        Generated.objects.create(title="Flying")
        with monkeypatch.context() as patched:
            patched.setattr(configurations.Configuration, "lexemes", lambda _self, text: ("new",) * bool(text))
            Generated.objects.update(title=F("title"))
        return Generated.objects.get().vector

    assert databases.answers(upgrade, Generated)[1].value == "'new':1A"


def test_a_column_may_name_the_configuration(databases):
    def search():
        Story.objects.bulk_create(Story(title="Chevaux", language=language) for language in ("french", "simple"))
        return ids(Story.objects.filter(title__search=SearchQuery("cheval", config=F("language"))))

    assert databases.same(search, Story).value == [1]


def test_a_projects_own_func_may_name_postgresqls_functions(databases):
    def call():
        Story.objects.create(title="Crème brûlée")
        vector = Func(Value("simple"), Unaccented("title"), function="to_tsvector", output_field=SearchVectorField())
        Story.objects.update(vector=vector)
        query = Func(Value("creme"), function="plainto_tsquery")
        rank = Func(F("vector"), query, function="TS_RANK", output_field=models.FloatField())
        return Story.objects.values_list("vector", rank, Unaccented("title"))

    assert databases.same(call, Story).value == [["'brulee':2 'creme':1", 0.06079271, "Creme brulee"]]


def test_a_similarity_is_compared_rounded_and_returned_in_single_precision(databases):
    def score():
        Story.objects.bulk_create(Story(title=title) for title in ("abc defgh", "abc", "abcdefg hijklmnop", "abd"))
        rows = Story.objects.annotate(x=TrigramSimilarity("title", "abcdefg")).order_by("id")
        inner = Subquery(rows.filter(id=OuterRef("id")).values("x")[:1])
        as_decimal = Cast("x", models.DecimalField(max_digits=12, decimal_places=10))
        as_text = Cast("x", models.TextField())
        values = rows.values_list(
            "x", F("x") + F("x") + F("x"), F("x") * 3, Round("x", 2), as_decimal, as_text, inner
        )
        return values, ids(rows.filter(x__gt=0.2)), ids(rows.filter(x=0.2)), rows.aggregate(models.Max("x"))

    assert databases.same(score, Story).error is None


@pytest.mark.parametrize(
    "expression",
    [
        SearchQuery("fat cat", search_type="raw"),
        SearchQuery("cat", config="klingon"),
        SearchQuery("a\0b"),
        SearchRank("title", "cat", weights=[0.1, 0.2]),
        SearchRank("title", "cat", weights=[0.1, 0.2, 0.3, 1.5]),
        SearchRank(F("title"), "cat"),
        SearchHeadline("title", "cat", max_words=10),
        SearchVector("title", config=F("title")),
    ],
)
def test_a_mistake_raises_postgresqls_class_of_error(databases, expression):
    def evaluate():
        Story.objects.create(title="cat")
        return Story.objects.values_list(expression)

    assert databases.same(evaluate, Story).error is not None


def test_a_search_text_is_a_parameter_and_a_long_one_is_refused_before_any_sql(databases):
    text = "'x''); DROP TABLE queries_story; --%s{0}[*'"

    def search():
        Story.objects.create(title=text, vector=SearchVector(Value(text)))
        with CaptureQueriesContext(connection) as sent:
            error = answer_of(Story.objects.filter(vector="word " * 5000).count).error
        rows = Story.objects.filter(vector=SearchQuery(text, search_type="raw"))
        return type(error), len(sent), ids(rows), "DROP" in rows.query.sql_with_params()[0].upper()

    assert databases.answers(search, Story)[1].value == [OperationalError, 0, [1], False]


def test_without_the_stemmer_a_language_names_the_extra_and_simple_works(databases, monkeypatch):
    stemmer.stemmer_version()
    monkeypatch.setattr(stemmer, "_installed", lambda: stemmer.NO_STEMMER)
    for cached in (stemmer.require_stemmer, configurations._stemmer, configurations.configuration):
        cached.cache_clear()
    _, seen = databases.answers(lambda: Story.objects.filter(title__search="cat").count(), Story)
    assert isinstance(seen.error, NotSupportedError)
    assert 'pip install "snowballstemmer>=2.2,<3"' in str(seen.error)
    simple = SearchVector(Value("Cats"), config="simple")
    assert databases.same(lambda: Story.objects.create(vector=simple).id, Story).value == 1


@pytest.mark.parametrize(("version", "ids"), [("2.2.0", []), ("3.0.1", ["E073"]), ("none", ["W066"])])
def test_a_check_names_a_stemmer_that_is_not_postgresqls(databases, monkeypatch, version, ids):
    monkeypatch.setattr(contrib, "stemmer_version", lambda: version)
    found = contrib.of_stemmer("default", databases.here.settings_dict)
    assert [(each.id, "Generated.vector" in each.msg) for each in found] == [(f"raftsqlite.{id}", True) for id in ids]
    assert list(contrib.of_stemmer("default", {"OPTIONS": {}})) == []
