"""``python -m tests.queries.raw_statements``: run random raw SQL on PostgreSQL and here, and print what differs."""

from __future__ import annotations

import argparse
import math
import random
import re
import sys
from collections import Counter
from datetime import time, timedelta
from decimal import Decimal as D
from functools import partial
from typing import Any, TypeAlias

from django.db import DataError, NotSupportedError

from .databases import Answer, Databases
from .deals import KEY, MIDNIGHT, NOON, databases_with_deals, outcome

Statement: TypeAlias = tuple[str, list[Any]]

VALUES: dict[str, list[Any]] = {
    "code": ["secret", "Secret", "f", "émile"],
    "note": ["a_b", "a"],
    "price": [D("0.30"), D(10), 2.67, 0, "0.1", D("1.005")],
    "n": [4, 0, D("3.5"), "4"],
    "sold": [NOON, MIDNIGHT.date(), "2026-01-02", "2026-01-01T07:00:00-05:00", MIDNIGHT.replace(tzinfo=None)],
    "day": [NOON, MIDNIGHT, NOON.date(), "2026-01-02"],
    "clock": [time(12), "12:00", "00:00:00.000005"],
    "span": [timedelta(hours=2), "02:00:00"],
    "token": [KEY, str(KEY), KEY.hex],
    "paid": [True, "t", "false"],
}
COMPARISONS = [
    *("({}, id) >= ({}, 2)", "(1, {}) IN ((1, {}))", "CASE {} WHEN {} THEN true END", "nullif({}, {}) IS NULL"),
    *("CASE (1, {}) WHEN (1, {}) THEN true END", "({}, 1) IS NOT DISTINCT FROM ({}, 1)"),
    *("CASE {} = {} WHEN 't' THEN true END", "nullif({} = {}, 't') IS NULL"),
]
FORMS = [
    *["{}"] * 12,
    *("coalesce({0}, {0})", "({})", "CASE WHEN id > 1 THEN {} END", "(SELECT s.{} FROM deal s WHERE s.id = 2)"),
    *("{} / 4", "{} * 3", "{0} + {0}", "{} - 1", "-{}", "abs({})", "round({})", "lower({})", "upper({})"),
    *("trunc({}) / 8", "mod({}, 3) / 2", "coalesce({}, 1.0) / 3"),
    *("(SELECT sum({}) FROM deal)", "(SELECT min({}) FROM deal)", "(SELECT max({0}) FROM (SELECT {0} FROM deal) t)"),
]


def _on_columns(chance: random.Random) -> Statement:
    """Return a statement that compares, sorts or assigns a column of any type."""
    params: list[Any] = []

    def value(column: str) -> str:
        found = chance.choice(VALUES[column])
        if isinstance(found, str | D) and chance.random() < 0.4:
            return f"'{found}'" if isinstance(found, str) else str(found)
        params.append(found)
        return "%s"

    def condition() -> str:
        column = chance.choice(list(VALUES))
        operand = chance.choice(FORMS).format(column)
        shape = chance.choice(["=", "<", "<=", ">", "<>", "IN", "NOT BETWEEN", "LIKE", "IS DISTINCT FROM"])
        if shape == "=" and chance.random() < 0.5:
            return chance.choice(COMPARISONS).format(operand, value(column))
        if shape == "LIKE":
            params.append(chance.choice(["s%", "%e%", "a_b", "%\\%", "%-%", "_mile", "%.__", "t%", "%+00", "%\\\\%"]))
            return f"{chance.choice(['{}', 'CAST({} AS text)', 'code || {}']).format(operand)} LIKE %s"
        right = {"IN": "({}, {})", "NOT BETWEEN": "{} AND {}"}.get(shape, "{}")
        return f"{operand} {shape} {right.format(*(value(column) for _ in range(right.count('{}'))))}"

    column = chance.choice(list(VALUES))
    if chance.random() < 0.25:
        new = value(column) if chance.random() < 0.7 else chance.choice(FORMS[:-3]).format(column)
        return f"UPDATE deal SET {column} = {new} WHERE {condition()}", params
    table = chance.choice(["deal", "deal", "shown"])
    where = chance.choice([" AND ", " OR NOT "]).join(condition() for _ in range(chance.randint(1, 2)))
    order = chance.choice(FORMS).format(column) + chance.choice(["", " DESC", " NULLS FIRST"])
    return f"SELECT id FROM {table} WHERE {where} ORDER BY {order}, id", params


GRAMMAR = {
    "statement": """
        SELECT <number> FROM <numbers> ORDER BY id
        SELECT <integer> FROM <numbers> ORDER BY id
        SELECT <integer> FROM <numbers> ORDER BY id
        SELECT id FROM <numbers> WHERE <test> ORDER BY id
        SELECT id FROM <numbers> WHERE <test> ORDER BY id
        SELECT <extreme> FROM <numbers> ORDER BY id
        SELECT <total> FROM <numbers>
        SELECT <text> FROM deal ORDER BY id
        SELECT count(*) FROM deal WHERE <any> <sign> <any>
        SELECT count(*) FROM deal WHERE <any> IN (<any>, <any>)
        SELECT id FROM gauge WHERE <json> ORDER BY id
        SELECT id FROM gauge WHERE <implied> ORDER BY id
        SELECT id FROM gauge WHERE <implied> ORDER BY id
        SELECT <quotient> FROM gauge ORDER BY id
        SELECT count(*) FROM (<drawn>) s, deal a, deal b WHERE <twice>
        WITH s AS (<drawn>) SELECT count(*) FROM s, deal a, deal b WHERE <twice>
        SELECT count(*) FROM (<merged>) s
        SELECT id FROM deal WHERE <condition> ORDER BY id
        SELECT id FROM (SELECT * FROM <deals> ORDER BY <position>, 1 LIMIT 2) s ORDER BY id
        SELECT id FROM (SELECT 1 AS k, d.* FROM <deals> ORDER BY <position>, 2 LIMIT 2) s ORDER BY id
        WITH s (k, a, b, c, e, f, g, h, i, j, l, m) AS (SELECT * FROM <deals>) SELECT k FROM s WHERE <use> ORDER BY k
        SELECT id FROM deal WHERE id IN (SELECT k FROM (SELECT id k, <shadow>) ORDER BY id
        SELECT id FROM deal t WHERE t.n = 3 UNION SELECT id FROM <renamed> WHERE t.n = <day> ORDER BY 1
        SELECT x FROM (SELECT <word> AS x UNION ALL SELECT <word>) s ORDER BY x
        WITH RECURSIVE s (k, x) AS (<first> UNION ALL SELECT k + 1, <step> FROM s WHERE k < 8) SELECT x FROM s
        SELECT a.id FROM <joined> ORDER BY 1
        UPDATE tally SET <change>
        UPDATE gauge SET <stored>
        UPDATE deal SET note = <any>
        UPDATE deal SET price = (SELECT <number> FROM tally WHERE id = 1)
    """,
    "numbers": "tally ; (SELECT d.id, n, big, weight FROM deal d JOIN gauge g ON g.id = d.id) s",
    "deals": "deal d ; shown d ; (SELECT * FROM deal) d",
    "renamed": "(SELECT id, sold n FROM deal) t ; (tally JOIN (SELECT sold AS n FROM deal) t ON id = 1)",
    "joined": """
        deal a JOIN (SELECT <moment> AS sold FROM deal) b USING (sold)
        deal a NATURAL JOIN (SELECT n, <moment> AS day FROM deal) b
        gauge a <join> gauge b USING (<shared>)
        gauge a NATURAL <join> (SELECT <shared> FROM gauge) b
        tally t, gauge a <join> gauge b USING (<shared>)
    """,
    "join": "JOIN ; LEFT JOIN",
    "moment": "day ; sold ; $day",
    "shared": "id ; big ; weight ; data ; facts ; id, facts",
    "first": "SELECT 1, CAST(2 AS bigint)",
    "position": "2 ; 3 ; 4 ; 5 DESC ; 6",
    "use": "c / 4 > 2 ; f = <day> ; a < 'f' ; j = $key ; e / 2 = 1",
    "shadow": """
        price AS n FROM deal) s WHERE n / 4 > 2
        sold AS code FROM deal) s WHERE code = <day>
        n AS price FROM deal) s WHERE price / 2 = 1
        code AS n FROM deal) s WHERE n < 'f'
    """,
    "step": "x + 1 ; x * 3 ; x * x ; x * $whole",
    "whole": "n ; n ; id ; big ; 2 ; 3 ; -1 ; 0 ; 40 ; $whole ; 4000000000 ; abs(n) ; coalesce(n, 1)",
    "integer": """
        <whole> + <whole> ; <whole> - <whole> ; <whole> * <whole> ; <whole> / <whole> ; <whole> %% <whole>
        <whole> * <whole> / <whole> ; <whole> + <whole> - <whole> ; (<integer>) * <whole> ; mod(<whole>, <whole>)
        <whole> << <whole> ; <whole> >> <whole> ; <whole> & <whole> | <whole> ; ~ <whole> ; ~ <whole> + 1
        <whole> & 7 << 1 ; CAST(<rounded> AS bigint) ; CAST(floor(<rounded>) AS bigint) %% 2
        CAST(<rounding>(<whole>) AS bigint) %% 2 ; CAST(<rounding>(big / <divisor>) AS bigint) %% 2
    """,
    "rounding": "floor ; ceil ; trunc",
    "divisor": "1 ; 1.0 ; 4096",
    "rounded": "weight ; n * 0.5 ; round(n * 0.5) ; round(weight) ; power(2, n) ; coalesce(round(weight), 0) / 4",
    "fraction": "0.5 ; 0.1 ; 1e-1 ; 2.5e+0 ; 2.675 ; 1e2 ; $fraction ; $fraction",
    "real": "<whole> ; <fraction> ; weight ; weight ; weight * <fraction> ; CAST(n AS float) / 2",
    "number": """
        <whole> * <fraction> ; <fraction> + <fraction> ; weight - <real> ; <whole> / 8.0
        round(<real>) ; round(<fraction>, 2) ; round(n * 1.0 / 40, 2) ; floor(<real>) ; sign(<real>)
        <function>(<real>) ; <function>(<real>) ; power(<real>, <real>) ; log(2, <whole>)
    """,
    "extreme": """
        weight * <edge> ; <edge> / weight ; weight * <edge> * <edge> ; 1 + 1 / (weight * <edge>) ; weight * weight
        weight * 7e307 + weight * <edge> ; n / 2 * weight - <edge> ; id - n / 2 + -weight / <edge> * '2'
        round(weight * 1e15) ; CAST(<nearest>(weight * <large>) AS bigint)
        degrees(weight * <edge>) ; weight / id ; weight * CAST('Infinity' AS float) + <edge>
    """,
    "large": "1 ; 3 ; 1e15 ; 900719925474099 ; 1e20 ; -1e20",
    "nearest": "round ; <rounding>",
    "quotient": """
        <whole_float> / 2 ; 7 / <whole_float> ; (<whole_float> + 2) / 2 ; <whole_float> / 2.0 ; <whole_float> * 0.5
        (SELECT x / 2 FROM (SELECT <whole_float> AS x) s) ; coalesce(<whole_float>, 1) / 2
    """,
    "whole_float": "<nearest>(<constant>) ; <nearest>(<constant>) ; sign(<constant>)",
    "constant": "7 ; -3 ; 7.5 ; 3 + 4 ; abs(-7) ; '7' ; $small",
    "drawn": """
        SELECT <draw> AS r FROM deal ; SELECT <draw> AS r FROM deal LIMIT 4 ; SELECT <draw> AS r
        SELECT <draw> AS r FROM deal GROUP BY id ; SELECT * FROM (SELECT <draw> AS r FROM deal) t
        SELECT column1 AS r FROM (VALUES (<draw>)) t ; SELECT random() AS r FROM deal UNION ALL VALUES (0.5)
    """,
    "draw": "random() ; random() * 2 ; gen_random_uuid()",
    "twice": "r = r ; r <> r ; r IN (r, r)",
    "implied": """
        CASE <key> WHEN <other> THEN true END ; CASE <key> WHEN '"x"' THEN false WHEN <other> THEN true END
        CASE (<key>, 1) WHEN (<other>, 1) THEN true END ; CASE true WHEN <key> = <other> THEN true END
        nullif(<key>, <other>) IS NULL ; nullif(<other>, <key>) IS NULL ; nullif(<key>, <other>) = <other>
        jsonb_typeof(nullif(<key>, <other>)) = 'object' ; nullif(<key> = <other>, true) IS NULL
        <key> IS DISTINCT FROM <other> ; <key> IS NOT DISTINCT FROM <other> ; <key> NOT IN (<other>, <other>)
        (<key>, 1) = (<other>, 1) ; (1, <key>) IN (SELECT 1, facts FROM gauge WHERE id = 1)
        (1, <key>) IN (VALUES (1, <first_facts>)) ; <key> IN (SELECT * FROM (SELECT facts FROM gauge WHERE id = 1) s)
        (id, true) IN (SELECT id, nullif(facts, lag(facts) OVER (ORDER BY id)) IS NULL FROM gauge)
    """,
    "other": "<document> ; <document> ; '1' ; '1.00' ; <first_facts>",
    "first_facts": "(SELECT facts FROM gauge WHERE id = 1)",
    "edge": "1e308 ; 7e307 ; 1e-200 ; 5e-324 ; 2 ; 0 ; $edge",
    "function": "sqrt ; ln ; log ; log10 ; exp ; acos ; asin ; acosh ; atanh ; sin ; atan ; abs ; ceil",
    "total": "avg(n) ; sum(n) * <whole> ; count(*) * <whole> ; round(avg(n) + 0.125, 2) ; max(<integer>)",
    "test": """
        n * <fraction> = <tenths> ; <fraction> * 3 = <tenths> ; <integer> <sign> <limit> ; <whole> <sign> <limit>
        weight <sign> <limit> ; weight > <fraction> - <fraction> ; (n & 1) = '1' ; 1 + 2 = '3'
    """,
    "tenths": "0.3 ; 0.30 ; 1.5 ; $fraction",
    "limit": "3 ; '3' ; $whole ; $odd ; $odd ; 3.00000000000000000001 ; '-Infinity'",
    "sign": "= ; < ; >= ; <>",
    "word": "'a' ; 'B' ; 'c' ; $word",
    "day": "'2026-01-02' ; $day",
    "any": "<word> ; <day> ; 1 ; '1' ; '01' ; 0.1 ; 0.10000000000000000001 ; 1e3 ; $any ; $any ; $any",
    "text": """
        'a'<newline>'b' ; 1 /* a /* b */ + 1 -- */<newline> ; 1 -- a<return> + 1<newline> ; x'1F' ; length(x'1F')
        "code" ; "cod" ; lpad(code, <count>, 'xy') ; rpad(code, <count>, '') ; substr(code, <count>, 2)
        code || $any ; reverse(code) ; repeat(code, <count>) ; length(sha256('a')) ; nullif(n, '4')
    """,
    "count": "0 ; 2 ; 9 ; -1 ; n",
    "json": """
        facts = <document> ; facts <> <document> ; facts IN (<document>, <document>) ; facts -> 'a' = '1'
        facts IN (SELECT facts FROM gauge WHERE id = 1) ; data = 'ab' ; data = $bytes
    """,
    "merged": """
        SELECT DISTINCT <key> FROM gauge ; SELECT DISTINCT <key> AS k, data IS NULL FROM gauge
        SELECT DISTINCT * FROM (SELECT <key> AS k FROM gauge) g ; SELECT DISTINCT g.* FROM gauge g, tally
        SELECT <key> FROM gauge GROUP BY 1 ; SELECT <key> AS k FROM gauge GROUP BY k
        SELECT 1 FROM gauge GROUP BY <key> ; SELECT count(*) FROM gauge HAVING count(DISTINCT <key>) = 2
        SELECT id FROM gauge WHERE facts IN (SELECT DISTINCT <key> FROM gauge WHERE id <> 2)
        SELECT DISTINCT count(*) OVER (PARTITION BY <key>) FROM gauge
        SELECT <key> FROM gauge <compound> SELECT <key> FROM gauge WHERE id = 1
        SELECT <document> <compound> SELECT <key> FROM gauge WHERE id = 1
    """,
    "key": "facts ; facts ; facts -> 'a' ; coalesce(facts, '[2.0]')",
    "compound": "UNION ; UNION ALL ; INTERSECT ; EXCEPT",
    "document": """'{"a": 1}' ; '{"a": 1.0}' ; '[2.00]' ; $document""",
    "condition": """
        paid = n IN (3, 4) ; paid = code LIKE 's%%' ; octet_length(code) = '3' ; like(code, 's%%') ; code = "zoe"
        span * 2 > '03:00:00' ; span / 7 = '00:17:08.571429'
        day = date('2026-1-2') ; nullif(sold, <day>) IS NULL ; sold < CURRENT_TIMESTAMP ; lower(<word>) < 'B'
    """,
    "change": "n = <fraction> ; n = <rounded> ; big = <integer> ; big = <limit> ; weight = <limit> ; code = <any>",
    "stored": "data = <word> ; data = $bytes ; big = <integer> ; weight = <limit>",
}
"""The forms of each `<part>` of a statement, between semicolons or on lines. A `$name` is one of the PARAMETERS."""
PARAMETERS: dict[str, list[Any]] = {
    "whole": [0, 3, -2, 33, 2**40, 2**63 - 1],
    "fraction": [0.1, 0.5, 0.3, 2.675, -1.5, D("0.5")],
    "odd": [math.nan, math.inf, D("2.50000000000000000001"), D("9007199254740992.5"), D(10) ** 19, 2.5],
    "edge": [1e308, -1e308, 1e-200, 3, "2"],
    "small": [7, 7.5, D(7), "7"],
    "word": ["a", "B", "é"],
    "day": [MIDNIGHT.date(), MIDNIGHT],
    "key": [str(KEY)],
    "bytes": [b"ab", "ab"],
    "document": ['{"a": 1}', "[2]"],
    "any": [1, "1", "t", True, 0.1, 1e20, D("0.10000000000000000001"), b"a", KEY, str(KEY), math.nan, None],
}
_PARTS = {name: re.split(r"\s*\n\s*| ; ", text.strip()) for name, text in GRAMMAR.items()}
_PARTS |= {"newline": ["\n"], "return": ["\r"]}
_NARROW = ("integer out of range", "invalid input", "invalid hexadecimal")
"""PostgreSQL's errors that need none here: a result of over 32 bits is right, and the others are about types."""


def _from_grammar(chance: random.Random) -> Statement:
    params = []

    def part(found: re.Match[str]) -> str:
        if found[2]:
            params.append(chance.choice(PARAMETERS[found[2]]))
            return "%s"
        return filled(chance.choice(_PARTS[found[1]]))

    filled = partial(re.compile(r"<(\w+)>|\$(\w+)").sub, part)
    return filled("<statement>"), params


def random_statement(seed: int) -> Statement:
    chance = random.Random(seed)
    return _from_grammar(chance) if chance.random() < 0.6 else _on_columns(chance)


def _is_same(theirs: Any, ours: Any) -> bool:
    """Return whether two results are equal, apart from the last digits of PostgreSQL's floats and decimals."""
    if isinstance(theirs, list) and isinstance(ours, list):
        return len(theirs) == len(ours) and all(map(_is_same, theirs, ours))
    if isinstance(theirs, float | D) and isinstance(ours, float | int):
        return math.isclose(theirs, ours, rel_tol=1e-13)
    return repr(theirs) == repr(ours)


def _verdict(theirs: Answer, ours: Answer) -> str:
    if isinstance(ours.error, NotSupportedError) or (isinstance(ours.error, DataError) and "SQLite" in repr(ours)):
        return "rejected" if theirs.error else "refused"
    if theirs.error is None:
        return "answered" if ours.error is None and _is_same(theirs.value, ours.value) else "wrong"
    # SQLite has no static types, and may answer what PostgreSQL rejects. But it must notice a bad value or name.
    is_bad_value = isinstance(theirs.error, DataError) and not str(theirs.error).startswith(_NARROW)
    must_fail = is_bad_value or re.match(r'column "\w+" does not exist', str(theirs.error))
    return "wrong" if must_fail and ours.error is None else "rejected"


def compared(databases: Databases, seeds: range) -> tuple[Counter[str], list[str]]:
    """Return how many statements had each verdict, and a description of each that is wrong."""
    counts: Counter[str] = Counter()
    faults = []
    for seed in seeds:
        text, params = random_statement(seed)
        theirs, ours = databases.answers(partial(outcome, text, params))
        counts[verdict := _verdict(theirs, ours)] += 1
        if verdict == "wrong":
            faults.append(f"seed {seed}: {text!r} {params}\n  PostgreSQL: {theirs}\n  here:       {ours}")
    return counts, faults


def main() -> int:
    parser = argparse.ArgumentParser("python -m tests.queries.raw_statements", description=__doc__)
    parser.add_argument("--seeds", type=int, default=5000, help="how many; default: %(default)s")
    parser.add_argument("--start", type=int, default=0, help="the first seed; default: %(default)s")
    options = parser.parse_args()
    with databases_with_deals() as databases:
        counts, faults = compared(databases, range(options.start, options.start + options.seeds))
    print(*faults, f"{options.seeds} seeds: {dict(counts)}; {len(faults)} faults", sep="\n")
    return int(bool(faults))


if __name__ == "__main__":
    sys.exit(main())
