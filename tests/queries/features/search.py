"""Full-text search, trigrams and unaccent."""

from django.contrib.postgres import search as postgres
from django.contrib.postgres.lookups import Unaccent
from django.db import models

from ..grammar import NAMES, Family
from ..models import Model
from ..tables import Table, Values, add_table
from .base import each, quoted


class Article(Model):
    title = models.CharField(max_length=40, null=True)
    body = models.TextField(null=True)
    language = models.CharField(max_length=10)
    vector = postgres.SearchVectorField(null=True)


NAMES.update({name: each for name, each in vars(postgres).items() if name.startswith(("Search", "Trigram"))})
NAMES.update(Unaccent=Unaccent)

TEXTS = quoted(
    *(
        "The flying foxes",
        "A fox runs, and cats ran",
        "well-fed cats",
        "Émile's cities",
        "",
        "the",
        "fox@example.com",
    ),
    *("<b>Fat</b> cats sat on a mat", "Katharina Meier", "Katrin Mayer", "50% [fox] a*b", "cat 12 cat city"),
)
VECTORS = quoted("fox:1A cat:2,5B", "'fli':2 'fox':3", "", "fox cat", "fat:1 cat:2 sat:3C", "foxglov:4", "'it''s':1")
LANGUAGES = quoted("english", "simple", "french", "German")
COLUMNS = {"title": Values(TEXTS), "body": Values(TEXTS), "language": Values(LANGUAGES), "vector": Values(VECTORS)}
add_table(Table("search", Article, 8, COLUMNS, extensions=("pg_trgm", "unaccent")))

search = Family("search")
search.add("search.words", *quoted("fox", "cats", "fat cat", "the", "flying fox", "anna", "a cat", "émile", "", "12"))
search.add("search.words", *quoted("katarina meyer", "Katrina", "well-fed", "it's", "[fox]", "citi"), weight=0.5)
search.add(
    "search.raw", *quoted("fox:* | cat", "cat & !fox", "fat <-> cat:B", "!cat", "fox:A", "fat cat", "(", "a*:*")
)
search.add("search.web", *quoted('"fat cat" or fox', "cat -fox", '-"a cat', "or", "fox:* & !("))
search.add("search.config", "None", "'english'", "'simple'", "'french'", "F('language')")
search.add("search.config", "'klingon'", weight=0.05)
search.add("search.text", "'title'", "'body'", "Unaccent('title')", "Value(<search.words>)")
search.add(
    "search.plain",
    "SearchVector(<search.text>, config=<search.config>)",
    "SearchVector(<search.text>, 'id', <search.text>, weight='B')",
    "SearchVector(<search.text>, config=<search.config>, weight='A')",
)
search.add("search.vector", "F('vector')", "<search.plain>", "(<search.plain> + <search.plain>)")
search.add(
    "search.one",
    "SearchQuery(<search.words>, config=<search.config>)",
    "SearchQuery(<search.words>, search_type='phrase')",
    "SearchQuery(<search.raw>, search_type='raw')",
    "SearchQuery(<search.web>, search_type='websearch', config=<search.config>)",
    "SearchQuery(F('title'))",
)
search.add("search.query", "<search.one>", weight=3)
search.add("search.query", "~<search.one>", "(<search.one> | <search.one>)", "(<search.one> & ~<search.one>)")
search.add("search.option", "normalization=32", "normalization=Value(2).bitor(4)", "cover_density=True")
search.add("search.option", "weights=[0.2, 0.4, 0.6, 0.8]", "weights=None", "cover_density=True, normalization=1")
search.add(
    "search.score",
    "SearchRank(<search.vector>, <search.query>, <search.option>)",
    *each("Trigram{}(<search.text>, <search.words>)", "Similarity Distance"),
    *each(
        "Trigram{}(<search.words>, <search.text>)",
        "WordSimilarity WordDistance StrictWordSimilarity StrictWordDistance",
    ),
)
search.add("search.score", "SearchRank(<search.vector>, <search.query>)", weight=4)
search.add("search.number", "<search.score>", weight=5)
search.add(
    "search.number",
    "(<search.score> + <search.score>)",
    "(<search.score> * 2 + <search.score> * 0.3)",
    "Greatest(<search.score>, <search.score>)",
    "Coalesce(<search.score>, 0.0)",
    "Round(<search.score>, precision=1)",
)
search.add(
    "search.value",
    "<search.number>",
    "<search.vector>",
    "<search.query>",
    "SearchHeadline(<search.text>, <search.query>, config=<search.config>)",
    "SearchHeadline('body', <search.words>, start_sel=\"<'\", stop_sel=', \"', min_words=1, max_words=3)",
    "SearchHeadline('body', <search.query>, max_fragments=2, min_words=1, max_words=2, fragment_delimiter='|')",
)
search.add("search.trigram", *each("trigram_{}similar", ",word_,strict_word_", ","))
search.add("search.test", "vector=<search.query>", "title__search=<search.query>", weight=2)
search.add(
    "search.test",
    "vector=<search.words>",
    "body__search=<search.words>",
    "title__unaccent__search=<search.words>",
    "title__<search.trigram>=<search.words>",
    "title__unaccent__<search.trigram>=F('body')",
    "title__unaccent__icontains=<search.words>",
)
search.add(
    "any.query",
    "Article.objects.order_by('id').values_list(<search.value>)",
    "Article.objects.filter(<search.test>).order_by('id').values_list('id')",
    "Article.objects.exclude(<search.test>).order_by('id').values_list('id')",
    "Article.objects.alias(x=<search.vector>).filter(x=<search.query>).order_by('id').values_list('id')",
    "Article.objects.annotate(x=<search.number>).filter(x__gt=0.3).order_by('-x', 'id').values_list('id', 'x')",
    "Article.objects.aggregate(x=Max(<search.score>))",
    weight=0.4,
)
search.add(
    "any.write",
    "Article.objects.update(vector=<search.vector>)",
    "Article.objects.filter(<search.test>).update(vector=<search.words>)",
    "Article.objects.filter(<search.test>).delete()",
    weight=0.1,
)
search.add("text", "Unaccent(<text>)", weight=0.3)
search.add("text.test", "search=<search.words>", "<search.trigram>=<text.value>", weight=0.3)
search.add("text.test", "unaccent=<text.value>", "unaccent__<any.operator>=<text>", weight=0.3)
search.add("text", "Cast(SearchVector(<any.expression>), TextField())", weight=0.2)
