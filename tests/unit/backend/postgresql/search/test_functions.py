"""The SQL functions for search, trigrams and unaccent: their answers, and their limits."""

import json
import re
import sys
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from django_raftsqlite.backend.functions import search, trigrams, unaccent
from django_raftsqlite.backend.functions.search import configurations, headlines, parser, queries, ranks, vectors
from django_raftsqlite.core.exceptions import OperationalError
from django_raftsqlite.core.sqlite.determinism.stemmer import stemmer_version
from tests.support import search_comparison
from tests.support.search_comparison import KINDS, differences, local_connection, our_answer, same

ROOT = Path(__file__).parents[5]
with (ROOT / "tests/fixtures/search_answers.jsonl").open(encoding="utf-8") as lines:
    FROZEN = [json.loads(line) for line in lines]
"""Calls with the answers of PostgreSQL 15. Logs name these functions, so no answer may ever change."""

with_postgresqls_stemmer = pytest.mark.skipif(stemmer_version() != "2.2.0", reason="needs the extra search")


def test_each_function_keeps_its_frozen_answers():
    with closing(local_connection()) as local:
        assert [[sql, values, our_answer(local, sql, values)] for sql, values, _ in FROZEN] == FROZEN


def test_each_function_has_frozen_answers_and_returns_null_for_null():
    with closing(local_connection()) as connection:
        for name, count in search.FUNCTIONS | trigrams.FUNCTIONS | unaccent.FUNCTIONS:
            assert any(f"{name}(" in sql for sql, _, _ in FROZEN), name
            assert connection.execute(f"SELECT {name}({'1, ' * (count - 1)}NULL) IS NULL").get


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_random_input_gives_postgresqls_answer(oracle, kind):
    assert differences(oracle, [kind(Random(seed)) for seed in range(300)]) == []


@pytest.mark.slow
@with_postgresqls_stemmer
def test_technical_prose_gives_postgresqls_vector(oracle):
    paragraphs = (ROOT / "docs/settings.md").read_text(encoding="utf-8").split("\n")
    assert differences(oracle, [same("to_tsvector(?, ?)", "english", each) for each in paragraphs]) == []


@pytest.mark.slow
@with_postgresqls_stemmer
def test_each_of_postgresqls_configurations_gives_its_vector(oracle):
    from django.conf import locale

    names = [name for (name,) in oracle.execute("SELECT cfgname FROM pg_ts_config ORDER BY 1")]
    assert set(names) >= {"simple", *configurations.LANGUAGES.split()}
    codes = {
        each["name"].lower().split()[0]: code for code, each in reversed(locale.LANG_INFO.items()) if "name" in each
    }
    cases = []
    for name in ["simple", *configurations.LANGUAGES.split()]:
        code = {"english": "en_GB", "norwegian": "nb", "serbian": "sr", "yiddish": "he"}.get(
            name, codes.get(name, "de")
        )
        catalogue = Path(locale.__file__).parent / code.split("-")[0] / "LC_MESSAGES/django.po"
        text = " ".join(re.findall(r'msgstr "(.+)"', catalogue.read_text(encoding="utf-8")))
        cases.append(same("to_tsvector(?, ?)", name, f"the running {text[-3000:]}"))
    assert differences(oracle, cases) == []


@pytest.mark.slow
def test_the_limits_of_a_vector_are_postgresqls(oracle):
    many = "cat " * 300 + "the " * 16_080 + "rat fat rat cat dog dog"
    texts = [many, f"a {'x' * 2046} b {'y' * 2047} c {'é' * 1024} d", f"{'a' * 993}running {'a' * 994}running"]
    texts += [" ".join(f"{'x' * 1000}{number}" for number in range(count)) for count in (1030, 1050)]
    cases = [same("to_tsvector(?, ?)", "english", text) for text in texts]
    vector = vectors.to_tsvector("english", many)
    cases += [same("tsvector_concat(?, ?)", *pair) for pair in ((vector, vector), ("cat:1,2 rat:9", vector))]
    assert differences(oracle, cases) == []


@pytest.mark.parametrize("function", search.QUERY_FUNCTIONS)
def test_a_search_text_is_bounded_in_length_and_in_words(function):
    joiner = " & " if function == "to_tsquery" else " "
    most = queries.from_text(function, "simple", joiner.join(["w"] * queries.MAX_TERMS))
    assert most.count("'w'") == queries.MAX_TERMS
    with pytest.raises(OperationalError, match="more than 2000 words"):
        queries.from_text(function, "simple", joiner.join(["w"] * (queries.MAX_TERMS + 1)))
    with pytest.raises(OperationalError, match="more than 20000 characters"):
        queries.from_text(function, "simple", " " * 20_001)


@pytest.mark.parametrize("text", ["(" * 41 + "a" + ")" * 41, "!" * 41 + "a", "(" * 19_000, "!(" * 9000])
def test_a_query_is_bounded_in_nesting(text):
    with pytest.raises(OperationalError, match="more than 40 levels"):
        queries.from_text("to_tsquery", "simple", text)


def test_the_deepest_query_needs_little_of_pythons_stack():
    """Otherwise a statement's result would depend on the thread that runs it."""
    text = "a | b & a <-> (" * queries.MAX_NESTING + "a | b" + ")" * queries.MAX_NESTING
    limit, depth, frame = sys.getrecursionlimit(), 0, sys._getframe()
    while frame := frame.f_back:
        depth += 1
    sys.setrecursionlimit(depth + 300)
    try:
        query = queries.from_text("to_tsquery", "simple", text)
        assert ranks.rank_by_covers("", "'a':1,3 'b':2", query, "0") > 0
        assert headlines.headline("simple", "a", query, '{"MaxWords": 99, "MinWords": 98}') == "<b>a</b>"
    finally:
        sys.setrecursionlimit(limit)


def test_a_query_that_matches_in_too_many_ways_is_refused(monkeypatch):
    monkeypatch.setattr(search.matching, "MAX_STEPS", 10_000)
    query = queries.from_text("plainto_tsquery", "simple", "a " * 500 + "b")
    with pytest.raises(OperationalError, match="too many ways"):
        ranks.rank_by_covers("", vectors.to_tsvector("simple", "a " * 200), query, "0")
    for words in (20, 1000):
        with pytest.raises(OperationalError, match="too many ways"):
            headlines.headline("simple", "a " * words, query)


def test_the_search_text_of_word_similarity_is_bounded():
    assert trigrams.word_similarity("word " * 400, "word") == 1
    with pytest.raises(OperationalError, match="at most 2000 characters"):
        trigrams.word_similarity("word " * 401, "word")


@pytest.mark.parametrize("piece", ["a_", "1_", "a.bc@", "a@", "/.", "/~", "<!--", "<a '", "a-1-", "&a", "1e1.", "é."])
def test_the_parser_reads_no_part_of_a_text_again_and_again(piece, monkeypatch):
    """Each of these texts has many tokens that could begin a host, a path or a tag which reaches to the end."""
    read, end_of = [], parser._Parser._end

    def counted(self, pattern, start):
        end = end_of(self, pattern, start)
        read.append(max(end - start, 1))
        return end

    monkeypatch.setattr(parser._Parser, "_end", counted)
    text = piece * 1000 + "%"
    assert list(parser.tokens(text))
    assert sum(read) < 20 * len(text)


def test_the_tokens_that_are_no_wholes_add_up_to_the_text():
    wholes = (parser.Kind.URL, parser.Kind.HYPHENATED, parser.Kind.HYPHENATED_NAME)
    for seed in range(1000):
        text = search_comparison.noise(Random(seed), search_comparison.PIECES, 30)
        assert "".join(token for kind, token in parser.tokens(text) if kind not in wholes) == text
