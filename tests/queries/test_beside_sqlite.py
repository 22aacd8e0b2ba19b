"""In the SQLite setup, random queries and writes have the answers of Django's own backend."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from django.db import DataError, NotSupportedError

from tests.support.seeds import choose_seed

from .beside_sqlite import SQLiteRunner, running_pair
from .cases import EQUAL, FAILURE, Case
from .databases import Answer
from .grammar import Template, Tree


@pytest.fixture(scope="module")
def runner() -> Iterator[SQLiteRunner]:
    with running_pair() as pair:
        yield SQLiteRunner(pair)


@pytest.mark.filterwarnings("ignore")
def test_random_queries_give_the_answers_of_sqlite3(runner: SQLiteRunner) -> None:
    first = choose_seed()
    outcomes = [runner.run_seed(seed) for seed in range(first, first + 1000)]
    for each in outcomes:
        if each.kind == FAILURE:
            command = f"python -m tests.queries.beside_sqlite --start {each.case.seed} --seeds 1"
            pytest.fail(f"{command}\n{runner.describe(runner.shrink(each))}")
    assert sum(each.kind == EQUAL for each in outcomes) > 750


@pytest.mark.parametrize(
    ("symbol", "planted"),
    [
        ("decimal", Answer("raises", error=DataError("division by zero"))),
        ("datetime", Answer("raises", error=NotSupportedError("no such cast"))),
        ("any.write", Answer("raises", error=DataError("A text cannot contain NUL"))),
        ("int", Answer("2", 2)),
        ("int", Answer("1.0", 1.0)),
    ],
)
def test_a_refusal_or_another_answer_is_a_failure(runner: SQLiteRunner, symbol: str, planted: Any) -> None:
    case = Case(0, Tree(Template("numbers", symbol, "1", 1, leaf=True)))
    assert runner._judged(case, Answer("1", 1), planted).kind == FAILURE
