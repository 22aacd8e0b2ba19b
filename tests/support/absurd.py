"""A generator of absurd SQL statements, each in a short script together with the necessary setup.

The seed alone determines the scripts. Schema objects that a script creates are named ``made``.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

Spoken = tuple[str, tuple[Any, ...]]

SCHEMA = (
    "CREATE TABLE t(id INTEGER PRIMARY KEY, a, b TEXT, c REAL, j TEXT)",
    "CREATE TABLE u(k TEXT UNIQUE, p REFERENCES t(id) ON DELETE CASCADE, q REFERENCES t(id)"
    " DEFERRABLE INITIALLY DEFERRED, n CHECK (n < 100))",
    "CREATE VIEW v AS SELECT a, b FROM t",
    "CREATE TRIGGER v_insert INSTEAD OF INSERT ON v BEGIN INSERT INTO t(a, b) VALUES (new.a, new.b); END",
    "CREATE VIRTUAL TABLE f USING fts5(title, body)",
    "CREATE VIRTUAL TABLE r USING rtree(id, x0, x1)",
)
ROWS: tuple[Spoken, ...] = (
    ("DELETE FROM u", ()),
    ("DELETE FROM t", ()),
    ("DELETE FROM f", ()),
    ("DELETE FROM r", ()),
    ("INSERT INTO t VALUES (1, 5, 'one two', 1.5, '{\"a\": [1, {\"b\": null}]}')", ()),
    ("INSERT INTO t VALUES (2, NULL, ?, -0.0, '[]')", ("a" * 60 + "b",)),
    ("INSERT INTO t VALUES (3, x'00ff', '2024-02-30 25:61:61', 9e999, 'no json')", ()),
    ("INSERT INTO u VALUES ('x', 1, NULL, 1), ('y', 2, 2, 99)", ()),
    ("INSERT INTO f VALUES ('red', 'one fish two fish'), ('', 'blue')", ()),
    ("INSERT INTO r VALUES (1, 0, 1), (2, -5, 5)", ()),
)

_NUMBERS = (0, -1, 1, 3, 64, 1000, 10**6, 2**31 - 1, 2**31, 2**53 + 1, 2**63 - 1, -(2**63), 0.1, -0.0, 1e308, 5e-324)
_TEXTS = (
    "",
    "a",
    "\x00",
    "é\U0001f41f",
    "a" * 60 + "b",
    "%s%n%*.*d%lld%q",
    "%1000000000d",
    "now",
    "2024-01-31",
    "9999-12-31 23:59:59.999999",
    "-4713-11-24",
    "+1e300 days",
    "weekday 9",
    "localtime",
    "UTC",
    "Europe/Nowhere",
    "year",
    "week",
    "nothing",
    "$.a[#-1].b",
    "$[",
    "$**",
    '{"a": [1, {"b": null}]}',
    '{"a":1,"a":2}',
    "[" * 1500,
    "[" * 900 + "]" * 900,
    "(a+)+$",
    "(",
    "%a%a%a%a%a%b",
    "[^",
    "*" * 40 + "b",
    '"unclosed AND (',
    "fish NEAR(",
    "1e999",
    "0x",
)
_BYTES = (b"", b"\x00", b"\xff\xfe", b"\x8c" * 40, b"\xff" * 70)
# These functions are called in addition to those of SQLite and Django. The test defines some, and others must fail.
_STRANGE = ("fail", "odd", "sour_sum", "load_extension", "no_such_function")
_COLLATIONS = ("NOCASE", "RTRIM", "sour", "missing")
_AGGREGATES = ("sum", "group_concat", "json_group_array", "json_group_object", "STDDEV_POP", "median", "sour_sum")
_RECURSION = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)"
_ENDLESS = f"({_RECURSION} SELECT max(i) FROM n)"
_LONG_JOIN = ", ".join(f"(VALUES (1), (2), (3), (4), (5), (6), (7), (8), (9), (10)) AS x{n}" for n in range(16))
_NEVER = " + ".join(f"x{n}.column1" for n in range(16)) + " < 0"


class Absurdities:
    """An endless source of scripts. ``functions`` lists the name and argument count of each available function."""

    def __init__(self, seed: int, functions: list[tuple[str, int]]) -> None:
        self._chance = random.Random(seed)
        self._functions = sorted(functions)
        self._parameters: list[Any] = []

    def script(self) -> list[Spoken]:
        """Return a random script. The last statement is absurd, and the earlier statements may be absurd too."""
        makers: tuple[tuple[int, Callable[[], list[str]]], ...] = (
            (40, self._writes),
            (14, self._definitions),
            (12, self._triggers),
            (8, self._searches),
            (5, self._boxes),
            (7, self._json),
            (6, self._failures),
            (4, self._large),
            (4, self._without_end),
        )
        (maker,) = self._chance.choices([maker for _, maker in makers], [weight for weight, _ in makers])
        script: list[Spoken] = []
        self._parameters = []
        for sql in maker():
            # All parameters belong to the last statement: the makers use no placeholders in the earlier statements.
            script.append((sql, ()))
        return [*script[:-1], (script[-1][0], tuple(self._parameters))]

    # ---- expressions

    def _one(self, *of: Any) -> Any:
        return self._chance.choice(of)

    def _value(self, *, bind: bool = True) -> str:
        value = self._one(None, self._one(*_NUMBERS), self._one(*_TEXTS), self._one(*_TEXTS), self._one(*_BYTES))
        if bind and self._chance.random() < 0.5:
            self._parameters.append(value)
            return "?"
        if value is None:
            return "NULL"
        if isinstance(value, bytes):
            return f"x'{value.hex()}'"
        if isinstance(value, str):
            return "'" + value.replace("'", "''").replace("\x00", "") + "'"
        return repr(value)

    def _expression(
        self, depth: int = 2, *, bind: bool = True, columns: tuple[str, ...] = ("a", "b", "c", "j")
    ) -> str:
        def inner() -> str:
            return self._expression(depth - 1, bind=bind, columns=columns)

        roll = self._chance.random()
        if depth == 0 or roll < 0.1:
            return self._one(*columns) if columns and self._chance.random() < 0.4 else self._value(bind=bind)
        if roll < 0.75:
            name, count = self._one(*self._functions)
            if self._chance.random() < 0.1:
                name, count = self._one(*_STRANGE), 1
            if count < 0:
                count = self._chance.randint(max(-count - 1, 0), 5)
            if self._chance.random() < 0.03:
                count += 1
            return f"{name}({', '.join(inner() for _ in range(count))})"
        if roll < 0.9:
            operator = self._one("LIKE", "GLOB", "REGEXP", "MATCH", "->", "->>", "||", "%", "<<", "/", "*", "IS", "<")
            return f"({inner()} {operator} {inner()})"
        if roll < 0.95:
            return f"({inner()} = {inner()} COLLATE {self._one(*_COLLATIONS)})"
        return f"CAST({inner()} AS {self._one('INTEGER', 'REAL', 'TEXT', 'BLOB', 'NUMERIC')})"

    # ---- scripts

    def _writes(self) -> list[str]:
        either = self._one("", "OR IGNORE ", "OR REPLACE ", "OR FAIL ", "OR ROLLBACK ")
        returning = self._one("", "", " RETURNING *")
        aggregate = self._one(*_AGGREGATES)
        e = self._expression
        return [
            self._one(
                lambda: f"INSERT {either}INTO t(a) VALUES ({e(columns=())}), ({e(columns=())}){returning}",
                lambda: f"INSERT {either}INTO t(a, j) SELECT {e()}, {e()} FROM t{returning}",
                lambda: (
                    f"INSERT {either}INTO u(k, n) VALUES ({e(columns=())}, {e(columns=())})"
                    f" ON CONFLICT(k) DO UPDATE SET n = {e(columns=('excluded.n', 'k'))}{returning}"
                ),
                lambda: f"INSERT INTO v VALUES ({e(columns=())}, {e(columns=())})",
                lambda: f"INSERT INTO t(a) SELECT {aggregate}({e()}) FROM t",
                lambda: f"INSERT INTO t(a) SELECT {aggregate}({e()}) OVER (ORDER BY {e()}) FROM t",
                lambda: f"UPDATE {either}t SET a = {e()}{returning}",
                lambda: f"UPDATE {either}t SET id = {e()} WHERE id = 2{returning}",
                lambda: f"UPDATE t SET a = {e()} WHERE {e()}{returning}",
                lambda: f"UPDATE t SET b = x.k FROM u AS x WHERE {e(columns=('x.n', 't.a'))}",
                lambda: f"DELETE FROM t WHERE {e()}{returning}",
                lambda: f"DELETE FROM u WHERE n IN (SELECT {e()} FROM t ORDER BY {e()})",
                lambda: f"SELECT {e()} FROM t ORDER BY {e()}",
            )()
        ]

    def _definitions(self) -> list[str]:
        def e(*columns: str) -> str:
            return self._expression(bind=False, columns=columns)

        collation = self._one(*_COLLATIONS)
        insert = "INSERT INTO made(x) VALUES (1), ('a'), (NULL)"
        wide = self._one(10, 2000, 2001)
        return self._one(
            lambda: [f"CREATE TABLE made(x, y DEFAULT ({e()}))", insert],
            lambda: [f"CREATE TABLE made(x, CHECK ({e('x')}))", insert],
            lambda: [f"CREATE TABLE made(x, y AS ({e('x')}) STORED)", insert],
            lambda: [f"CREATE TABLE made(x COLLATE {collation} UNIQUE)", insert, "SELECT * FROM made ORDER BY x"],
            lambda: ["CREATE TABLE made(x ANY) STRICT, WITHOUT ROWID", insert],
            lambda: ["CREATE TABLE made(x)", insert, f"ALTER TABLE made ADD COLUMN y DEFAULT ({e()})"],
            lambda: ["CREATE TABLE made(x)", insert, f"ALTER TABLE made ADD COLUMN y CHECK ({e('x')})"],
            lambda: [
                f"CREATE TABLE made({', '.join(f'x{n}' for n in range(wide))})",
                "INSERT INTO made(x9) VALUES (1)",
            ],
            lambda: [f"CREATE TABLE made AS SELECT {e('a', 'b')} AS x FROM t", insert],
            lambda: [f"CREATE INDEX made ON t({e('a', 'b', 'j')})", "UPDATE t SET a = b"],
            lambda: [f"CREATE UNIQUE INDEX made ON t(b COLLATE {collation}) WHERE {e('a')}", "REINDEX t"],
            lambda: [f"CREATE VIEW made AS SELECT {e('a')} AS x FROM t", "INSERT INTO t(a) SELECT x FROM made"],
            lambda: [
                f"CREATE VIRTUAL TABLE made USING {self._one('fts5(x, y=z)', 'missing(x)', 'rtree(x)', 'fts4(x)')}"
            ],
            lambda: [
                "CREATE VIRTUAL TABLE made USING fts5(x, content='nowhere')",
                "INSERT INTO made(made) VALUES ('rebuild')",
            ],
            lambda: ["ALTER TABLE t RENAME COLUMN id TO a"],
            lambda: [
                self._one("DROP TABLE nowhere", "DROP TABLE f_data", "DROP TABLE sqlite_schema", "ANALYZE", "REINDEX")
            ],
        )()

    def _triggers(self) -> list[str]:
        def e(*columns: str) -> str:
            return self._expression(bind=False, columns=columns)

        how = self._one("ABORT, 'no'", "FAIL, 'no'", "ROLLBACK, 'no'", "IGNORE")
        body = self._one(
            lambda: f"UPDATE u SET n = {e('new.a', 'n')}",
            lambda: f"INSERT INTO f VALUES ({e('new.a')}, {e('new.b')})",
            lambda: f"INSERT INTO r VALUES ({e('new.a')}, 1, 2)",
            lambda: f"SELECT RAISE({how}) WHERE new.id > 4",
            lambda: f"DELETE FROM u WHERE k = {e('new.b')} COLLATE {self._one(*_COLLATIONS)}",
            lambda: f"INSERT INTO t(a) SELECT {e('a')} FROM t",
            lambda: "INSERT INTO nowhere VALUES (1)",
            lambda: f"UPDATE u SET n = {_ENDLESS} WHERE new.a = 1",
        )()
        moment = self._one("BEFORE INSERT", "AFTER INSERT", "AFTER UPDATE")
        write = (
            "UPDATE t SET a = 1" if "UPDATE" in moment else "INSERT INTO t(a, b) VALUES (2, 'x'), (1, 'y'), (3, 'z')"
        )
        return [f"CREATE TRIGGER made {moment} ON t BEGIN {body}; END", write]

    def _searches(self) -> list[str]:
        command = self._one("optimize", "rebuild", "integrity-check", "delete-all", "delete", "merge", "pgsz", "x")
        e = self._expression
        return [
            self._one(
                lambda: f"INSERT INTO f(f) VALUES ('{command}')",
                lambda: f"INSERT INTO f(f, rank) VALUES ('{command}', {self._value()})",
                lambda: f"INSERT INTO f(rowid, title, body) VALUES ({e(columns=())}, {e(columns=())}, 'x')",
                lambda: f"DELETE FROM f WHERE f MATCH {self._value()}",
                lambda: f"UPDATE f SET body = {e(columns=('title', 'body'))} WHERE f MATCH 'fish'",
                lambda: f"INSERT INTO t(a) SELECT highlight(f, {self._value()}, 'x', {self._value()}) FROM f('fish')",
                lambda: f"INSERT INTO t(a) SELECT bm25(f, {self._value()}) FROM f WHERE f MATCH {self._value()}",
            )()
        ]

    def _boxes(self) -> list[str]:
        e = self._expression
        return [
            self._one(
                lambda: f"INSERT INTO r VALUES ({e(columns=())}, {e(columns=())}, {e(columns=())})",
                lambda: "INSERT INTO r VALUES (9, 2, 1)",
                lambda: f"UPDATE r SET x0 = {e(columns=('x1', 'id'))}",
                lambda: f"DELETE FROM r WHERE x0 < {e(columns=('x1',))}",
                lambda: f"INSERT INTO r SELECT id + {self._value()}, x0, x1 FROM r",
            )()
        ]

    def _json(self) -> list[str]:
        e = self._expression
        each = self._one("json_each", "json_tree")
        return [
            self._one(
                lambda: f"INSERT INTO t(a, j) SELECT key, value FROM {each}({e(columns=())})",
                lambda: f"INSERT INTO t(a) SELECT fullkey FROM t AS o, {each}(o.j, {self._value()})",
                lambda: f"UPDATE t SET j = json_set(j, {self._value()}, {e()})",
                lambda: f"UPDATE t SET j = json_patch(j, {e()})",
                lambda: f"DELETE FROM t WHERE id IN (SELECT value FROM {each}({self._value()}))",
            )()
        ]

    def _failures(self) -> list[str]:
        """Return a script in which a user-defined function or collation misbehaves."""
        call = f"{self._one('fail', 'odd')}({self._chance.randrange(9)})"
        return self._one(
            lambda: [f"UPDATE t SET a = {call}"],
            lambda: [f"INSERT INTO t(a) VALUES (1), ({call})"],
            lambda: [f"SELECT {call}"],
            lambda: [f"CREATE TABLE made(x DEFAULT ({call}))", "INSERT INTO made DEFAULT VALUES"],
            lambda: [
                f"CREATE TRIGGER made AFTER INSERT ON t BEGIN SELECT {call}; END",
                "INSERT INTO t(a) VALUES (1)",
            ],
            lambda: ["INSERT INTO t(a) SELECT sour_sum(a) FROM t"],
            lambda: ["CREATE INDEX made ON t(b COLLATE sour)"],
            lambda: [f"UPDATE t SET a = nap({self._one(0.01, 0.5, 2)}) WHERE id = 1"],
        )()

    def _large(self) -> list[str]:
        rows = self._one(1000, 20_000)
        counted = f"{_RECURSION} SELECT i FROM n LIMIT {rows}"
        nested = self._one(100, 900, 1100)
        return self._one(
            lambda: [f"INSERT INTO t(a) {counted}"],
            lambda: [f"INSERT INTO t(a) SELECT i FROM ({counted}) RETURNING a"],
            lambda: [f"INSERT INTO t(a) SELECT group_concat(i) FROM ({counted})"],
            lambda: [f"UPDATE t SET a = hex(zeroblob({self._one(1000, 3 * 10**6, 10**10)}))"],
            lambda: [f"INSERT INTO f SELECT i, i || ' fish' FROM ({counted})"],
            lambda: [f"UPDATE t SET a = {'(' * nested}1{')' * nested}"],
            lambda: [f"UPDATE t SET a = {'+'.join('1' * nested)}"],
            lambda: [f"UPDATE t SET a = printf('%.*c', {self._one(10**6, 10**10)}, 'x')"],
        )()

    def _without_end(self) -> list[str]:
        return self._one(
            lambda: [f"UPDATE t SET a = {_ENDLESS}"],
            lambda: [f"INSERT INTO t(a) SELECT count(*) FROM {_LONG_JOIN}"],
            lambda: [f"UPDATE t SET a = 1 FROM {_LONG_JOIN} WHERE {_NEVER}"],
            lambda: [f"DELETE FROM t WHERE EXISTS (SELECT 1 FROM {_LONG_JOIN} WHERE {_NEVER})"],
            lambda: [f"INSERT INTO f {_RECURSION} SELECT i, 'fish' FROM n WHERE i < 0"],
            lambda: [
                f"CREATE VIEW made AS {_RECURSION} SELECT i FROM n",
                "DELETE FROM t WHERE a IN (SELECT i FROM made)",
            ],
            lambda: [f"CREATE TABLE made AS {_RECURSION} SELECT max(i) AS x FROM n"],
            lambda: ["UPDATE t SET a = b REGEXP '(a+)+$'"],
            lambda: ["DELETE FROM t WHERE b REGEXP '(a|aa)+$'"],
            lambda: [f"SELECT {_ENDLESS}"],
        )()
