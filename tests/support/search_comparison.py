"""Seeded comparisons of the functions for search, trigrams and unaccent with a real PostgreSQL.

``python -m tests.support.search_comparison CASES [FOLDER]`` runs so many cases of each kind. It also compares the
English vector of each paragraph of the ``*.txt`` files in the folder, such as ``docs`` in Django's source.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from random import Random
from typing import Any

import apsw

from django_raftsqlite.backend import functions
from django_raftsqlite.backend.functions.search import QUERY_FUNCTIONS, queries
from django_raftsqlite.core import exceptions
from django_raftsqlite.core.sqlite.determinism.functions import FunctionRegistry
from tests.support.postgresql import running_postgresql

Case = tuple[str, list[Any], str, list[Any]]
"""PostgreSQL's expression with its parameters, and ours with its parameters."""

WORDS = "cat cats rat fat running runs city the a of and is sat mat category elephant well-fed cat-rat 12 x9".split()  # noqa: SIM905
PIECES = [
    *"abex019 ..--//__@:+~&;#<>!?='\"\\,\néЖİ\u0301\u2003\u00a0日€\u0663",
    *("ab", "com", ".org", "http://", "1.5", "e5", "../", ":80", "a.bc", "The", "running", "&amp;", "&#x1f;"),
    *("<a", "</a>", "<b>", "<!--", "-->", "<script", "<style>", "</style>", "</script>", "<?x", "<!D", "/>"),
    *(" a='", ' a="'),
]
SYNTAX = [*"!&|()'\"\\:*-<>  é\u2003,_.", "<->", "<2>", ":*", ":AB", " or ", "OR", " -", "<99999>"]


def noise(draw: Random, pieces: list[str], most: int = 12) -> str:
    few = draw.sample(pieces, draw.randint(3, 12))
    return "".join(draw.choices(few, k=draw.randint(0, most)))


def document(draw: Random, most: int = 20) -> str:
    words = draw.sample([*WORDS, "<i>", "http://a.org/cat", "&amp;", "1.5", "éé"], draw.randint(3, 14))
    gaps = [" ", " ", " ", ", ", ".\n"]
    text = "".join(draw.choice(words) + draw.choice(gaps) for _ in range(draw.randint(0, most)))
    return text[: draw.choice([None, -1])]


def raw_query(draw: Random, depth: int = 3) -> str:
    if not depth or draw.random() < 0.25:
        return draw.choice(WORDS) + draw.choice(["", "", "", "", ":*", ":A", ":bD", ":*B"])
    if draw.random() < 0.2:
        return "!" + raw_query(draw, depth - 1)
    operator = draw.choice(["&", "|", "|", "<->", "<->", "<2>", "<0>"])
    text = f"{raw_query(draw, depth - 1)} {operator} {raw_query(draw, depth - 1)}"
    return f"({text})" if draw.random() < 0.6 else text


def vector(draw: Random) -> str:
    def entry() -> str:
        places = [str(draw.randint(1, draw.choice([9, 150]))) + draw.choice(["", "", *"AbC"]) for _ in range(3)]
        lexeme = draw.choice(["cat", "rat", "fat", "run", "citi", "sat", "mat", "categori", "12", "x9", "it's"])
        return lexeme if draw.random() < 0.03 else f"{lexeme}:{','.join(places[: draw.randint(1, 3)])}"

    return " ".join(entry() for _ in range(draw.randint(0, 12)))


def same(sql: str, *values: Any, cast: str = "text") -> Case:
    """Return the case for a function that has the same arguments on both sides."""
    theirs = {"tsvector(?)": "?::tsvector", "tsquery(?)": "?::tsquery"}.get(sql, sql)
    return f"{theirs.replace('?', '%s')}::{cast}", list(values), f"pg1_{sql}", list(values)


def parsing(draw: Random) -> Case:
    return same("to_tsvector(?, ?)", draw.choice(["simple", "english", "russian"]), noise(draw, PIECES, 16))


def query_syntax(draw: Random) -> Case:
    text = noise(draw, WORDS[:9] + SYNTAX) if draw.random() < 0.7 else raw_query(draw, 4)
    return same(f"{draw.choice([*QUERY_FUNCTIONS, 'to_tsquery', 'websearch_to_tsquery'])}(?, ?)", "english", text)


def literals(draw: Random) -> Case:
    if draw.random() < 0.5:
        return same("tsquery(?)", noise(draw, WORDS[:9] + SYNTAX))
    return same("tsvector(?)", noise(draw, [*"ab  ::,,'\\120AbD*é", "a:1", "20000"]))


def combining(draw: Random) -> Case:
    name = draw.choice(["tsvector_concat", "setweight", "tsquery_and", "tsquery_or", "tsquery_not"])
    if name.startswith("tsquery"):
        values = [raw_query(draw) if draw.random() < 0.9 else "" for _ in range(1 if name == "tsquery_not" else 2)]
    else:
        values = [vector(draw), draw.choice("ABcD") if name == "setweight" else vector(draw)]
    theirs, _, ours, _ = same(f"{name}({', '.join('?' * len(values))})", *values)
    if not name.startswith("tsquery"):  # these functions take printed vectors
        ours = ours.replace("?", "pg1_tsvector(?)", 1 if name == "setweight" else 2)
    return theirs, values, ours, values


def matching(draw: Random) -> Case:
    values = [vector(draw), raw_query(draw)]
    ours = "pg1_ts_match(pg1_tsvector(?), pg1_to_tsquery('english', ?))"
    return "(%s::tsvector @@ to_tsquery('english', %s))::int", values, ours, values


def ranking(draw: Random) -> Case:
    name, query = draw.choice(["ts_rank", "ts_rank_cd"]), raw_query(draw, draw.randint(0, 3))
    weights = draw.choice(["{0.1,0.2,0.4,1}", "{0.3,-1,0,0.77}", "{1,0.5,0.25,0.01}"])
    values = [weights, vector(draw), query, draw.choice([0, draw.randrange(64)])]
    ours = f"pg1_{name}(?, pg1_tsvector(?), pg1_to_tsquery('english', ?), ?)"
    return f"{name}(%s::real[], %s::tsvector, to_tsquery('english', %s), %s)::float8", values, ours, values


def headline(draw: Random) -> Case:
    least = draw.randint(1, 8)
    choices = [
        {"MinWords": least, "MaxWords": least + draw.randint(0, 8)},
        {"ShortWord": draw.randint(0, 5)},
        {"MaxFragments": draw.randint(0, 3)},
        {"HighlightAll": draw.random() < 0.2},
    ]
    options = {name: value for choice in choices if draw.random() < 0.7 for name, value in choice.items()}
    text = document(draw, draw.choice([8, 30, 120])) if draw.random() < 0.85 else noise(draw, PIECES + WORDS, 30)
    values = [text, raw_query(draw, draw.randint(0, 2))]
    return (
        "ts_headline('english', %s, to_tsquery('english', %s), %s)",
        [*values, ", ".join(f"{name}={value}" for name, value in options.items())],
        "pg1_ts_headline('english', ?, pg1_to_tsquery('english', ?), ?)",
        [*values, json.dumps(options)],
    )


def similarity(draw: Random) -> Case:
    name = draw.choice(["similarity", "word_similarity", "strict_word_similarity"])
    pieces = draw.choice([PIECES, [*"aabbcAÉé   -"], [*WORDS, *"      "]])
    return same(f"{name}(?, ?)", noise(draw, pieces), noise(draw, pieces, 40), cast="float8")


def unaccent(draw: Random) -> Case:
    blocks = [(0x20, 0x500), (0x1D00, 0x2200), (0x2900, 0x3400), (0xA700, 0xA800), (0xFB00, 0xFFF0)]
    return same("unaccent(?)", "".join(chr(draw.randrange(*draw.choice(blocks))) for _ in range(30)))


KINDS: list[Callable[[Random], Case]] = [
    *(parsing, query_syntax, literals, combining, matching, ranking, headline, similarity, unaccent)
]


@contextmanager
def postgresql_with_extensions() -> Iterator[Any]:
    """Yield a connection to a new database with the locale C.UTF-8, pg_trgm and unaccent."""
    with running_postgresql() as server:
        import psycopg

        client = {key.lower(): server.environment[f"PG{key}"] for key in ("HOST", "PORT", "USER", "PASSWORD")}
        with psycopg.connect(**client, dbname="postgres", autocommit=True) as connection:
            connection.execute("CREATE DATABASE search TEMPLATE template0 LOCALE 'C.UTF-8'")
        with psycopg.connect(**client, dbname="search", autocommit=True) as connection:
            connection.execute("CREATE EXTENSION pg_trgm; CREATE EXTENSION unaccent")
            yield connection


def local_connection() -> apsw.Connection:
    """Return a connection to an empty SQLite database that has the functions."""
    connection = apsw.Connection(":memory:")
    functions.register(FunctionRegistry(connection))
    return connection


def their_answer(oracle: Any, case: Case) -> Any:
    """Return PostgreSQL's value, or the name of the PEP 249 class of its error."""
    import psycopg

    try:
        return psycopg.ClientCursor(oracle).execute(f"SELECT {case[0]}", case[1]).fetchone()[0]
    except psycopg.Error as error:
        return next(base for base in type(error).__mro__ if base.__module__ == "psycopg").__name__


def our_answer(local: apsw.Connection, sql: str, values: list[Any]) -> Any:
    """Return our value, or the name of the class of our error."""
    try:
        return local.execute(f"SELECT {sql}", values).get
    except exceptions.Error as error:
        return type(error).__name__


def ranks_word_and_prefix(query: str) -> bool:
    """Return whether a query has a word also as a prefix, of which PostgreSQL's unstable sort picks one to rank."""
    found = list(queries.terms(queries.parse(queries.from_text("to_tsquery", "english", query))))
    prefixes = {term.lexeme for term in found if term.prefix}
    return len(found) > 6 and any(term.lexeme in prefixes for term in found if not term.prefix)


def differences(oracle: Any, cases: list[Case]) -> list[tuple[Case, Any, Any]]:
    """Return each case that differs in a way that the manual does not list, with PostgreSQL's answer and ours."""
    with closing(local_connection()) as local:
        answers = [(case, their_answer(oracle, case), our_answer(local, *case[2:])) for case in cases]
    return [
        (case, theirs, ours)
        for case, theirs, ours in answers
        if ours != theirs and not (case[0].startswith("ts_rank(") and ranks_word_and_prefix(case[1][2]))
    ]


def paragraphs(folder: Path) -> list[Case]:
    texts = (path.read_text(encoding="utf-8") for path in sorted(folder.rglob("*.txt")))
    return [
        same("to_tsvector(?, ?)", "english", each) for text in texts for each in text.split("\n\n") if each.strip()
    ]


def main(count: str, folder: str = "") -> int:
    groups = {kind.__name__: [kind(Random(seed)) for seed in range(int(count))] for kind in KINDS}
    if folder:
        groups["paragraphs"] = paragraphs(Path(folder))
    failed = False
    with postgresql_with_extensions() as oracle:
        for name, cases in groups.items():
            found = differences(oracle, cases)
            print(f"{name}: {len(found)} of {len(cases)} differ")
            for case, theirs, ours in sorted(found, key=lambda each: len(str(each)))[:5]:
                print(f"    {case[0]} {case[1]!r:.600}")
                print(f"        PostgreSQL: {theirs!r:.400}\n        here:       {ours!r:.400}")
            failed = failed or bool(found)
    return int(failed)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
