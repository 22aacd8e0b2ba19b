"""Full-text search and trigrams through the ORM, beside PostgreSQL with and without indexes: ``make bench-search``.

The figures are processor time: that of this process here, and that of the server's process for PostgreSQL, which
runs without parallel workers. Each row has 40 words, of 20,000 with the frequencies of a natural language.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable
from itertools import accumulate
from random import Random
from typing import Any

import psutil
from django.contrib.postgres import search
from django.db import models

from tests.queries.databases import as_default, running_databases

INDEXES = "CREATE INDEX ON search_page USING gin (vector); CREATE INDEX ON search_page USING gin (body gin_trgm_ops)"


class Page(models.Model):
    id = models.AutoField(primary_key=True)
    body = models.TextField()
    vector = search.SearchVectorField(null=True)

    class Meta:
        app_label = "search"


def vocabulary() -> list[str]:
    draw = Random(1)
    syllables = [first + second for first in "bcdfghklmnprstvw" for second in ("a", "e", "i", "o", "u", "an", "er")]
    endings = ["", "", "s", "ing", "ed", "tion"]
    return ["".join(draw.choices(syllables, k=draw.randint(2, 3))) + draw.choice(endings) for _ in range(20_000)]


def english(text: str) -> search.SearchQuery:
    """Without a configuration, PostgreSQL would parse the query again for each row."""
    return search.SearchQuery(text, config="english")


def queries(words: list[str]) -> dict[str, Callable[[], Any]]:
    rows, rare, common = Page.objects, words[1000], words[10]
    query = english(rare)
    phrase = search.SearchQuery(f"{common} {words[100]}", config="english", search_type="phrase")
    ranked = rows.filter(vector=query).annotate(rank=search.SearchRank(models.F("vector"), query))
    return {
        "stored vector, rare word": lambda: rows.filter(vector=query).count(),
        "stored vector, word in a quarter of the rows": lambda: rows.filter(vector=english(common)).count(),
        "stored vector, two words": lambda: rows.filter(vector=english(f"{common} {words[100]}")).count(),
        "stored vector, phrase": lambda: rows.filter(vector=phrase).count(),
        "stored vector, best ten by rank": lambda: list(ranked.order_by("-rank", "id").values_list("id")[:10]),
        "trigram_similar": lambda: rows.filter(body__trigram_similar=f"{rare} {common}").count(),
        "trigram_word_similar": lambda: rows.filter(body__trigram_word_similar=rare).count(),
    }


def measure(connection: Any, calls: dict[str, Callable[[], Any]], repeat: int) -> dict[str, tuple[float, Any]]:
    """Return each call's least processor time, and its answer."""
    clock = time.process_time
    if connection.vendor == "postgresql":
        server = psutil.Process(connection.connection.info.backend_pid)
        clock = lambda: sum(server.cpu_times()[:2])  # noqa: E731
    found = {}
    for name, call in calls.items():
        runs = []
        for _ in range(repeat):
            began, count = clock(), 0
            while not count or clock() - began < 0.2:  # the server's clock ticks 100 times a second
                answer, count = call(), count + 1
            runs.append(((clock() - began) / count, answer))
        found[name] = min(runs)
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=200_000)
    parser.add_argument("--repeat", type=int, default=3)
    options = parser.parse_args()
    words, draw = vocabulary(), Random(2)
    weights = list(accumulate(1 / place for place in range(1, len(words) + 1)))
    bodies = [" ".join(draw.choices(words, cum_weights=weights, k=40)) for _ in range(options.rows)]
    update = {"update of all vectors": lambda: Page.objects.update(vector=search.SearchVector("body"))}
    columns = []
    with running_databases() as databases:
        for connection in (databases.here, databases.postgresql):
            with as_default(connection), connection.cursor() as cursor:
                with connection.schema_editor() as editor:
                    editor.create_model(Page)
                for start in range(0, len(bodies), 5000):
                    Page.objects.bulk_create(Page(body=body) for body in bodies[start : start + 5000])
                updated = measure(connection, update, 1)
                if connection.vendor == "postgresql":
                    cursor.execute("CREATE EXTENSION pg_trgm; SET max_parallel_workers_per_gather = 0")
                    cursor.execute("VACUUM FULL ANALYZE")
                columns.append(updated | measure(connection, queries(words), options.repeat))
                if connection.vendor == "postgresql":
                    cursor.execute(INDEXES)
                    columns.append(measure(connection, queries(words), options.repeat))
    here, scanning, indexed = columns
    print(f"| {options.rows:,} rows | here | PostgreSQL, scanning | ratio | PostgreSQL, GIN index |")
    print("|---|---|---|---|---|")
    for name, (seconds, answer) in here.items():
        assert answer == scanning[name][1], name
        theirs, quick = scanning[name][0], f"{indexed[name][0] * 1000:,.1f} ms" if name in indexed else ""
        print(f"| {name} | {seconds * 1000:,.0f} ms | {theirs * 1000:,.0f} ms | {seconds / theirs:.1f} | {quick} |")


if __name__ == "__main__":
    main()
