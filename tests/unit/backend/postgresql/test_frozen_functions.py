"""Logs and schemas name the SQL functions on numbers, text and times, so their answers may never change."""

import json
import math
from contextlib import closing
from pathlib import Path

import apsw
import pytest

from django_raftsqlite.backend import functions
from django_raftsqlite.backend.functions import arrays, collation, everyday, numbers, search, trigrams, unaccent
from django_raftsqlite.core.sqlite.determinism.capabilities import c_functions_of_statement
from django_raftsqlite.core.sqlite.determinism.functions import FunctionRegistry

with (Path(__file__).parents[3] / "fixtures" / "function_answers.jsonl").open(encoding="utf-8") as lines:
    FROZEN = [json.loads(line) for line in lines]
"""Calls with their results, most of them recorded from queries whose answers were those of PostgreSQL 15."""

AGGREGATES = {
    "pg1_decimal_sum": "10.750",
    "pg1_decimal_avg": "3.5833333333333333",
    "pg1_decimal_max": "10",
    "pg1_decimal_min": "-0.750",
    "pg1_decimal_var_pop": "21.4305555555555556",
    "pg1_decimal_var_samp": "32.1458333333333333",
    "pg1_decimal_stddev_pop": "4.6293148041103832",
    "pg1_decimal_stddev_samp": "5.6697295643913505",
    "pg1_var_pop": 21.430555555555557,
    "pg1_var_samp": 32.145833333333336,
    "pg1_stddev_pop": 4.6293148041103835,
    "pg1_stddev_samp": 5.669729564391351,
}


@pytest.fixture
def registry():
    with closing(apsw.Connection(":memory:")) as connection:
        made = FunctionRegistry(connection)
        functions.register(made)
        everyday.register(made)
        yield made


def test_each_function_keeps_its_answers(registry):
    for name, arguments, frozen in FROZEN:
        sql = f"SELECT {name}({', '.join('?' * len(arguments))})"
        try:
            answer = registry.execute(sql, arguments).get
        except Exception as error:
            answer = {"raises": type(error).__name__}
        if isinstance(frozen, float) and c_functions_of_statement(sql, ()):  # members compare these when they connect
            assert math.isclose(answer, frozen, rel_tol=1e-15), (name, arguments)
        else:
            assert repr(answer) == repr(frozen), (name, arguments)


@pytest.mark.parametrize("name", AGGREGATES)
def test_each_aggregate_keeps_its_answer(registry, name):
    values = ["1.5", "10", None, "-0.750"] if "decimal" in name else [1.5, 10.0, None, -0.75]
    assert (
        registry.execute(f"SELECT {name}(column1) FROM (VALUES (?), (?), (?), (?))", values).get == AGGREGATES[name]
    )


def test_no_function_lacks_a_frozen_answer(registry):
    modules = (arrays, collation, functions.json, search, trigrams, unaccent)  # other tests hold their answers
    others = {name for module in modules for name, _ in module.FUNCTIONS} | {"pg1_inet", *collation.COLLATIONS}
    assert {name for name, _ in registry.names} - others == {name for name, _, _ in FROZEN} | set(AGGREGATES)


@pytest.mark.parametrize("start", ["UNBOUNDED", "2"])
def test_a_variance_in_a_window_equals_that_of_its_frame(registry, start):
    values = [0.1, 7.0, None, -2.5, 1e9, 0.3, 0.3]
    rows, reach = f"json_each('{json.dumps(values)}')", len(values) if start == "UNBOUNDED" else start
    in_window = f"SELECT pg1_var_pop(value) OVER (ORDER BY key ROWS {start} PRECEDING) FROM {rows}"
    alone = f"SELECT (SELECT pg1_var_pop(value) FROM {rows} WHERE t.key - key BETWEEN 0 AND {reach}) FROM {rows} t"
    assert registry.execute(in_window).get == registry.execute(alone).get


def test_a_running_variance_adds_each_value_once():
    added = []

    class Counted(float):
        def __radd__(self, other):
            added.append(self)
            return other + float(self)

    aggregate = numbers.AGGREGATES["pg1_var_pop"]()
    for number in range(50):
        aggregate.step(Counted(number))
        aggregate.value()
    assert len(added) == 50
