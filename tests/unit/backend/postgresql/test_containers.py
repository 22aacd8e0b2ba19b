"""The SQL functions for JSON and arrays give frozen answers, because logs and schemas name them for ever."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import apsw
import pytest

from django_raftsqlite.backend import functions
from django_raftsqlite.backend.functions import arrays, json
from django_raftsqlite.core.exceptions import DataError
from django_raftsqlite.core.sqlite.determinism.functions import FunctionRegistry

ANSWERS: list[tuple[str, Any]] = [
    (
        r"""pg1_json('{"bb": 1e2, "é": "\u00e9\n\u001F\/", "a": [1.50, -0.0, 2.00, 1E-7], "bb": -0}')""",
        '{"a":[1.5,0.0,2.0,0.0000001],"bb":0,"é":"é\\n\\u001f/"}',
    ),
    (r"""pg1_json(' "\ud83d\ude00" ')""", '"😀"'),
    ("""pg1_json('{"a": NaN}')""", DataError),
    (r"""pg1_json('"\u0000"')""", DataError),
    ("pg1_json('[1,]')", DataError),
    ("pg1_json('1e131072')", DataError),
    ("""pg1_json_value('[1.0,"2.0",3.05,{"a":-4.0}]')""", '[1,"2.0",3.05,{"a":-4}]'),
    (r"""pg1_json_text('{"a":[1,",:"]}') || pg1_json_text('"a\tb"')""", '{"a": [1, ",:"]}a\tb'),
    ("pg1_json_text('null')", None),
    ("""pg1_json_get('{"0":[1,2.5]}', '0', '-1') || pg1_json_get('7', 0)""", "2.57"),
    ("""pg1_json_get('{"0":1}', 0)""", None),
    (
        """pg1_json_contains('[1,{"a":[2,3]}]', '[{"a":[3.0]}]')""",
        1,
    ),
    ("pg1_json_contains('[1]', '1') || pg1_json_contains('[1]', 'true')", "10"),
    ("""pg1_json_has_keys('["a"]', '["a","b"]', 0) || pg1_json_has_keys('{"a":1}', '["a","b"]', 1)""", "10"),
    (
        """hex(pg1_json_order('{"a":[null,"é",-1.5,10,true]}'))""",
        "070000000102610006000000050102C3A9000300FFFFFECECAFF0301000002310005",
    ),
    (
        "hex(pg1_json_order('120')) || ' ' || hex(pg1_json_order('120.0')) || ' ' || hex(pg1_json_order('[]'))",
        "0301000003313200 0301000003313200 00",
    ),
    ("pg1_json_scalar('-2.5', 'integer')", "-3"),
    ("""pg1_json_scalar('"1"', 'integer')""", DataError),
    ("('9' < '10' COLLATE pg1_json) || ('1' = '1.0' COLLATE pg1_json) || ('[9]' < '[10]' COLLATE pg1_array)", "111"),
    ("pg1_array('[1.0,0.1,1e300,9e999,null]', 'float')", "[1,0.1,1e+300,9e999,null]"),
    ("pg1_array('[[1.005],[2]]', 'numeric(4,2)')", "[[1.01],[2]]"),
    ("""pg1_array('["abc",true,1]', 'text(2)')""", '["ab","tr","1"]'),
    ("""pg1_array('["abc"]', 'varchar(2)')""", DataError),
    ("pg1_array('[32768]', 'integer(16)')", DataError),
    ("pg1_array('[[1],2]', 'integer')", DataError),
    (r"""pg1_array_from_text('{a b ,"c\"",NULL,"NULL"}', 'text')""", '["a b","c\\"",null,"NULL"]'),
    ("""pg1_array_from_text('{"2024-01-01 01:00:00.5+02"}', 'datetime(UTC)')""", '["2023-12-31 23:00:00.500000"]'),
    (
        """pg1_array_from_text('{"-1 days +23:00:00"}', 'duration') || pg1_array_from_text('{t,no}', 'boolean')""",
        "[-3600000000][1,0]",
    ),
    ("pg1_array_from_text('{a}b', 'text')", DataError),
    ("pg1_array_stack('[[1],[2]]')", "[[1],[2]]"),
    ("pg1_array_stack('[[]]')", DataError),
    (
        """pg1_array_text('[["a b",""],["null",null]]', 'text') || pg1_array_text('[1.5]', 'numeric(4,2)')""",
        '{{"a b",""},{"null",NULL}}{1.50}',
    ),
    ("pg1_array_contains('[[1,2],[3,null]]', '[3,1]') || pg1_array_contains('[null]', '[null]')", "10"),
    ("""pg1_array_overlap('[1,null]', '[null,2]') || pg1_array_overlap('["a"]', '["b","a"]')""", "01"),
    ("""pg1_array_slice('[1,"é",1e+16]', 2, NULL) || pg1_array_slice('[1]', 0, -1)""", '["é",1e+16][]'),
    (
        "hex(pg1_array_order('[-1,-0.5,1e+300,null]'))",
        "037FFFFFFFFFFFFFFF00037FFFFFFFFFFFFFFF01C01FFFFFFFFFFFFF047E37E43C8800759C0500",
    ),
    ("""hex(pg1_array_order('[["a"]]'))""", "01610000000000020000000100000001"),
    ("""pg1_array_join('["a",null,"b"]', '-')""", "a-b"),
    ("pg1_array_bits('[6,null,3]', 'and') || pg1_array_bits('[6,3]', 'or') || pg1_array_bits('[6,3]', 'xor')", "275"),
    (
        """pg1_to_json('["2024-01-01 00:00:00.500000"]', 'datetime(UTC)[]') || pg1_to_json(1e15, 'float')""",
        '["2024-01-01T00:00:00.5+00:00"]1000000000000000',
    ),
]


@pytest.fixture(scope="module")
def registry() -> Iterator[FunctionRegistry]:
    with closing(apsw.Connection(":memory:")) as connection:
        found = FunctionRegistry(connection)
        functions.register(found)
        yield found


@pytest.mark.parametrize(("sql", "answer"), ANSWERS)
def test_an_answer_never_changes(registry: FunctionRegistry, sql: str, answer: Any) -> None:
    if answer is DataError:
        with pytest.raises(DataError):
            registry.execute(f"SELECT {sql}")
    else:
        assert registry.execute(f"SELECT {sql}").get == answer


def test_every_function_has_an_answer() -> None:
    assert {name for name, _ in arrays.FUNCTIONS | json.FUNCTIONS} | {*arrays.COLLATIONS, *json.COLLATIONS} == {
        name for sql, _ in ANSWERS for name in re.findall(r"pg1_\w+", sql)
    }
