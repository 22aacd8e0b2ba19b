"""The random schemas and statements. No result depends on the order in which SQLite visits rows."""

from __future__ import annotations

from random import Random
from typing import NamedTuple


class Sql(NamedTuple):
    """A statement. One that ``is_outside`` the dialect may be refused. If it is a definition, later writes may."""

    text: str
    is_outside: bool = False


ODD_NAMES = ("price€", "मूल्य", "cafe\u0301", "a\u00a0b")
"""Names with a symbol, a combining mark or another space than ASCII's, which SQLite accepts without quotes."""

_ITEM = "CREATE TABLE item (id INTEGER PRIMARY KEY, name UNIQUE{}, n CHECK (n IS NOT 13))"
_LOG = "CREATE TABLE log (a, b DEFAULT ({}))"
_PART = "CREATE TABLE Ämter (id INTEGER PRIMARY KEY, item REFERENCES item ON DELETE CASCADE)"
_KEYED = "CREATE TABLE keyed (name TEXT PRIMARY KEY, n){}"
SEARCH = Sql("CREATE VIRTUAL TABLE found USING fts5(text, locale=1)")

_COUNTERS = ("changes()", "last_insert_rowid()", '"Changes" /**/ ( )')
_PHYSICAL = (
    "(SELECT max(pageno) FROM dbstat)",
    "(SELECT count(*) FROM pages)",
    "(SELECT file FROM pragma_database_list)",
    "(SELECT * FROM 'pragma_page_count')",
    "(SELECT max(rootpage) FROM sqlite_schema)",
    "(SELECT count(*) FROM (SELECT 2 AS pageno) JOIN dbstat USING (pageno))",
    "(SELECT count(*) FROM (SELECT 2 AS rootpage) NATURAL JOIN sqlite_schema)",
    "fts5_locale('de', 'Haus')",
    "(SELECT count(*) FROM '_raftsqlite_meta')",
)
_LOOKALIKES = (
    "'changes()'",
    "'OR FAIL'",
    "x'ff00'",
    "'dbstat' /* fts5_locale( */",
    "NULL",
    "'_raftsqlite_state'",
    "(WITH dbstat (a) AS (VALUES (1)) SELECT count(*) FROM dbstat, json_each('[1]'))",
)
_LOGICAL = ("(SELECT count(*) FROM json_each('[1, 2]'))", "(SELECT count(*) FROM item)")
_CONFLICTS = ("", "", "", " OR IGNORE", " OR REPLACE", " OR ABORT", " OR ROLLBACK", " OR FAIL", " or/**/fail")


class Grammar:
    """Draws from one seed's generator. Half of the seeds stay inside the dialect, so that nothing may be refused."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self._strays = random.random() < 0.5
        self._names = 0
        self.has_search = random.random() < 0.15

    def _chance(self, share: float) -> bool:
        return self._strays and self._random.random() < share

    def name(self, prefix: str) -> str:
        """Return a name that the history has not used yet."""
        self._names += 1
        return f"{prefix}{self._names}"

    def schema(self) -> list[Sql]:
        """Return the first definitions and rows."""
        fails = self._chance(0.1)
        counts = self._chance(0.15)
        return [
            Sql(_ITEM.format(" ON CONFLICT FAIL" * fails), fails),
            Sql(_LOG.format(self._random.choice(_COUNTERS) if counts else 0), counts),
            Sql(_PART),
            Sql("CREATE INDEX by_item ON Ämter (item)"),
            Sql("CREATE TABLE aside (a)"),
            Sql(_KEYED.format(self._random.choice(["", "", " WITHOUT ROWID"]))),
            *[SEARCH] * self.has_search,
            *[Sql("CREATE VIRTUAL TABLE pages USING dbstat")] * self._chance(0.3),
            Sql("INSERT OR ABORT INTO item VALUES (1, 1, 1), (2, 2, 2), (3, 3, 3)"),
            Sql("INSERT INTO Ämter VALUES (1, 1), (2, 2)"),
        ]

    def _value(self, *, is_stored: bool) -> Sql:
        """Return an expression, for a statement or for a definition that ``is_stored``."""
        if self._chance(0.2):
            return Sql(self._random.choice(_PHYSICAL), True)
        if self._chance(0.5) if is_stored else self._random.random() < 0.3:
            return Sql(self._random.choice(_COUNTERS), is_stored)
        return Sql(self._random.choice([*_LOOKALIKES, *_LOGICAL, "4", "5"]))

    def _conflict(self) -> Sql:
        clause = self._random.choice(_CONFLICTS if self._strays else _CONFLICTS[:-2])
        return Sql(clause, "FAIL" in clause.upper())

    def _filled(self, template: str, *, is_stored: bool = False) -> Sql:
        value = self._value(is_stored=is_stored) if "{value}" in template else Sql("")
        conflict = self._conflict() if "{conflict}" in template else Sql("")
        numbers = {name: self._random.randint(1, 6) for name in "ijk"}
        text = template.format(value=value.text, conflict=conflict.text, name=self.name("made"), **numbers)
        return Sql(text, value.is_outside or conflict.is_outside)

    def write(self) -> Sql:
        """Return an INSERT, UPDATE or DELETE."""
        if self.has_search and self._random.random() < 0.3:
            return self._filled(self._random.choice(_SEARCH_WRITES))
        return self._filled(self._random.choice(_WRITES))

    def after_search(self) -> list[Sql]:
        """Return writes of the full-text table, whose own work SQLite puts off, and one that needs the counters."""
        last = self._random.choice(_COUNTING_WRITES).replace("{counter}", self._random.choice(_COUNTERS))
        return [*map(self._filled, [*self._random.choices(_SEARCH_WRITES, k=2), last])]

    def content(self) -> list[Sql]:
        """Return the life of a full-text table whose content is a view."""
        value = self._value(is_stored=True)
        view = self.name("content")
        return [
            Sql(f"CREATE VIEW {view} AS SELECT 1 AS rowid, {value.text} AS text", value.is_outside),
            Sql(f"CREATE VIRTUAL TABLE found_in USING fts5(text, content={view})"),
            Sql("INSERT INTO log (a, b) SELECT text, 5 FROM found_in"),
            Sql("DROP TABLE found_in"),
        ]

    def read(self) -> Sql:
        """Return a SELECT."""
        return Sql(self._random.choice(_READS))

    def definition(self) -> Sql:
        """Return a change of the schema."""
        if self._chance(0.3):
            return self._filled(self._random.choice(_OUTSIDE), is_stored=True)._replace(is_outside=True)
        return self._filled(self._random.choice(_DEFINITIONS), is_stored=True)

    def first_use(self) -> tuple[Sql, Sql]:
        """Return a change of the schema, and a write whose result depends on it."""
        name = self.name("fresh")
        definition, write = self._random.choice(_FIRST_USES)
        return Sql(definition.format(name)), self._filled(write.replace("{0}", name))


_WRITES = (
    "INSERT{conflict} INTO item (name, n) VALUES ({i}, {value})",
    "INSERT{conflict} INTO item VALUES ({i}, {j}, 0)",
    "INSERT{conflict} INTO item (name, n) VALUES ({i} + 3, 0), ({j} + 3, {k} + 9), ({k}, 0)",
    "INSERT INTO item (name, n) VALUES ({i}, 0) ON CONFLICT (name) DO UPDATE SET n = {value} RETURNING *",
    "UPDATE{conflict} item SET name = {i} WHERE id = {j}",
    "UPDATE item SET n = {i} WHERE id >= {j} RETURNING id",
    "UPDATE item SET n = {value} WHERE id = {j}",
    "DELETE FROM item WHERE id = {i}",
    "INSERT INTO Ämter (item) VALUES ({i})",
    "INSERT{conflict} INTO keyed (name, n) VALUES ({i}, 0), ({j}, 1)",
    "UPDATE keyed SET n = {value} WHERE name = {i}",
    "INSERT INTO log (a) VALUES ({value})",
    "INSERT INTO log (a, b) VALUES ({value}, {i}), ({j}, 0)",
    "WITH one (a) AS (SELECT {value}) INSERT INTO log (a, b) SELECT a, 1 FROM one",
    "INSERT INTO log (a, b) SELECT *, 2 FROM shown",
    "DELETE FROM log WHERE a = {i}",
)
_SEARCH_WRITES = (
    "INSERT INTO found VALUES (fts5_locale('de', 'Haus {i}'))",
    "INSERT INTO found VALUES ('one'), ('two')",
    "DELETE FROM found WHERE rowid = {i}",
    "UPDATE found SET text = 'other' WHERE rowid <= {i}",
)
_COUNTING_WRITES = (
    "INSERT INTO log (a, b) SELECT {counter}, 6",
    "INSERT INTO item (name, n) VALUES ({i} + 6, {counter}), ({i} + 12, {counter})",
    "REPLACE INTO keyed (name, n) VALUES ({i}, 0)",
)
_READS = (
    "SELECT changes()",
    "SELECT last_insert_rowid()",
    "SELECT * FROM item",
    "SELECT * FROM log",
    "SELECT * FROM counted",
)
_DEFINITIONS = (
    "CREATE TRIGGER {name} AFTER INSERT ON item BEGIN INSERT INTO log (a, b) VALUES ({value}, new.name); END",
    "CREATE TRIGGER {name} BEFORE UPDATE ON item WHEN old.id = {i} BEGIN INSERT INTO log VALUES ({value}, 3); END",
    "CREATE TRIGGER {name} AFTER DELETE ON Ämter BEGIN INSERT INTO log (a, b) VALUES ({value}, 4); END",
    "CREATE TRIGGER {name} BEFORE INSERT ON log WHEN new.a = {i} BEGIN SELECT RAISE(ABORT, 'no'); END",
    "CREATE TRIGGER {name} BEFORE INSERT ON keyed WHEN new.name = {i} BEGIN SELECT RAISE(IGNORE); END",
    "CREATE VIEW shown AS SELECT {value} AS value",
    "CREATE VIEW counted AS SELECT changes() AS changed, last_insert_rowid() AS inserted",
    "CREATE TABLE {name} AS SELECT {value} AS value",
    "DROP VIEW IF EXISTS shown",
)
_OUTSIDE = (
    "CREATE TRIGGER {name} BEFORE INSERT ON log WHEN new.b = 0 BEGIN SELECT RAISE(FAIL, 'no'); END",
    "CREATE TRIGGER {name} AFTER INSERT ON log BEGIN INSERT OR FAIL INTO keyed (name) VALUES (7), ({i}), (7); END",
    "CREATE TRIGGER {name} AFTER INSERT ON item BEGIN UPDATE keyed SET n = n + 1 WHERE name = new.name;"
    " INSERT INTO keyed (name, n) SELECT new.name, 1 WHERE changes() = 0; END",
)
_FIRST_USES = (
    ("CREATE TABLE {0} (a)", "INSERT INTO {0} VALUES ({value})"),
    ("CREATE TABLE {0} (id INTEGER PRIMARY KEY AUTOINCREMENT, a)", 'INSERT INTO "{0}" ("a") VALUES ({i})'),
    ("CREATE TABLE {0} (a)", "CREATE INDEX {0}_a ON {0} (a)"),
    ("CREATE TABLE {0} (a)", "CREATE TRIGGER {0}_g AFTER INSERT ON {0} BEGIN SELECT 1; END"),
    ("CREATE TABLE {0} (a)", "DROP TABLE {0}"),
    ("ALTER TABLE keyed ADD COLUMN {0}", "UPDATE keyed SET {0} = {i}"),
    ("ALTER TABLE keyed ADD COLUMN {0}", "DELETE FROM keyed WHERE n = 9 RETURNING *"),
    ("ALTER TABLE keyed ADD COLUMN {0}", "REPLACE INTO keyed (name, n) VALUES (8, 8) RETURNING *"),
    ("CREATE VIEW {0} AS SELECT 1 AS a", "UPDATE keyed SET n = (SELECT a FROM {0}) WHERE name = {i}"),
    (
        "CREATE UNIQUE INDEX {0} ON Ämter (item, id)",
        "INSERT INTO Ämter VALUES (1, 1) ON CONFLICT (item, id) DO NOTHING",
    ),
)
