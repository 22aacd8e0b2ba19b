"""A function, collation or module means the same in every statement, or the statement is refused."""

from __future__ import annotations

import sqlite3
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path

import apsw
import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.backend.configuration.sql import register_django_functions
from django_raftsqlite.core.exceptions import IntegrityError, NotSupportedError, OperationalError, TransactionConflict
from tests.support.direct_node import DirectNode
from tests.support.extensions import build

APPLES = "FROM tag WHERE lower(name) = 'äpfel'"
BACKWARDS = "SELECT name FROM tag ORDER BY name COLLATE backwards"
SETUP = "SELECT load_collation('backwards')"
TAGS = "CREATE TABLE tag(name, used); INSERT INTO tag VALUES ('ÄPFEL', 0), ('Birnen', 0); CREATE TABLE note(text)"
SPELLFIX = Path(apsw.__file__).with_name("sqlite_extra_binaries") / "spellfix.so"


@pytest.fixture(scope="module")
def extension(tmp_path_factory) -> str:
    return build(tmp_path_factory.mktemp("extension"))


@pytest.fixture
def db(connection):
    connection.executescript(TAGS)
    return connection


@pytest.fixture
def start(config):
    """Starts a node with a registrar, in the place of the last one, and returns a connection to it."""
    with ExitStack() as stack:

        def start_node(registrar):
            stack.close()
            own = replace(config, registrars=(register_django_functions, registrar))
            node = stack.enter_context(closing(DirectNode(own)))
            return stack.enter_context(closing(dbapi.connect(own, node=node)))

        yield start_node


def rows(db, sql):
    return db.execute(sql).fetchall()


def load(db, path, entrypoint=None):
    db.enable_load_extension(True)
    db.load_extension(path, entrypoint=entrypoint)


def refused_beyond_plain_reads(db, select):
    """Check that a read is refused wherever it would not run on this connection's own reader."""
    refused = pytest.raises(NotSupportedError, match=r"OPTIONS\['functions'\]")
    with refused:
        db.execute(f"INSERT INTO note {select}")
    for before in (["BEGIN", "INSERT INTO note VALUES (1)"], ["BEGIN IMMEDIATE"]):
        for sql in before:
            db.execute(sql)
        with refused:
            db.execute(select)
        db.execute("COMMIT")
    for lock in ("", " skip locked"):
        with refused:
            db.execute(f"{select} /* raftsqlite: for update{lock} */")


# ---- on one connection


@pytest.mark.parametrize(
    ("name", "narg", "expression"),
    [
        ("lower", 1, "lower('A')"),
        ("LOWER", 1, "\"lower\" /**/ ('A')"),
        ("like", 2, "'a' NOT LIKE 'b'"),
        ("glob", 2, "'a' GLOB 'b'"),
        ("->", 2, "'[1]' -> 0"),
        ("->>", 2, "'[1]'->>0"),
        ("current_date", 0, "CURRENT_DATE"),
    ],
)
def test_a_replaced_function_serves_plain_reads_only(db, name, narg, expression):
    before = rows(db, f"SELECT {expression}")
    db.create_function(name, narg, lambda *_: 7)
    assert rows(db, f"SELECT {expression}") != before
    refused_beyond_plain_reads(db, f"SELECT {expression}")


def test_so_does_one_that_an_extension_replaces(db, extension):
    load(db, extension)
    assert rows(db, f"SELECT name {APPLES}") == [("ÄPFEL",)]
    refused_beyond_plain_reads(db, f"SELECT name {APPLES}")


def test_so_does_a_replacement_that_sqlites_lists_do_not_show(start, extension):
    db = start(lambda _registry: None)
    db.executescript(TAGS)
    load(db, extension, "invisible")
    for select, expected in {"SELECT 'a' REGEXP 'b'": 7, "SELECT 'a' < 'b' COLLATE NOCASE": 0}.items():
        assert rows(db, select) == [(expected,)]
        refused_beyond_plain_reads(db, select)


@pytest.mark.parametrize("shared", [False, True], ids=["own extension", "everybody's extension"])
def test_what_sql_registers_later_belongs_to_its_connection(start, extension, shared):
    db = start(lambda registry: shared and registry.load_extension(extension, entrypoint="adding"))
    db.executescript(TAGS)
    load(db, extension, "adding") if not shared else None
    db.execute("SELECT load_collation(?)", ("backwards",))
    half_read = db.execute("SELECT value FROM json_each(?)", (str(list(range(1000))),))
    assert rows(db, BACKWARDS) == [("ÄPFEL",), ("Birnen",)]  # on another reader
    half_read.close()
    refused_beyond_plain_reads(db, BACKWARDS)
    db.close()
    with closing(dbapi.connect(db.node.config, node=db.node)) as other, pytest.raises(OperationalError):
        other.execute(BACKWARDS)


def test_a_column_may_have_the_name_of_a_function(db):
    db.create_function("used", 0, lambda: 7)
    db.execute("BEGIN")
    db.execute("UPDATE tag SET used = 1 WHERE name != 'used()'")
    assert rows(db, "SELECT DISTINCT used FROM tag") == [(1,)]
    db.execute("COMMIT")


@pytest.mark.parametrize(
    "schema",
    [
        "CREATE VIEW inner_view AS SELECT lower(name) AS a FROM tag; CREATE VIEW t AS SELECT a FROM inner_view",
        "CREATE TABLE t(b, a AS (lower(b)))",
        "CREATE TABLE t(a COLLATE rtrim)",
    ],
)
def test_a_read_may_not_use_a_replacement_through_the_schema_either(db, schema):
    db.create_function("lower", 1, str.lower, deterministic=True)
    db.create_collation("rtrim", lambda _left, _right: 0)
    rows(db, "SELECT * FROM tag")
    for sql in schema.split(";"):
        db.node.foreign(sql)
    refused_beyond_plain_reads(db, "SELECT a FROM t ORDER BY a")


@pytest.mark.parametrize(
    "schema",
    [
        "CREATE TABLE t(a CHECK (lower(a) = a))",
        "CREATE TABLE t(a, b DEFAULT (lower('Ä')))",
        "CREATE TABLE t(a); CREATE UNIQUE INDEX i ON t(lower(a))",
        "CREATE TABLE t(a); CREATE TRIGGER r AFTER UPDATE ON t BEGIN UPDATE tag SET name = lower(new.a); END",
        "CREATE TABLE u(a CHECK (lower(a) = a)); CREATE TABLE t(a);"
        " CREATE TRIGGER r AFTER UPDATE ON t BEGIN INSERT INTO u VALUES (new.a); END",
        "CREATE TABLE t(a UNIQUE); CREATE TABLE u(text REFERENCES t(a) ON UPDATE CASCADE CHECK (lower(text) = text))",
    ],
)
def test_nor_may_a_write(db, schema):
    db.executescript(schema)
    db.create_function("lower", 1, str.lower, deterministic=True)
    with pytest.raises(NotSupportedError, match=r"lower\(\), which the schema uses for t,"):
        db.execute("UPDATE t SET a = 'Ä'")
    assert db.batchable_statement("UPDATE t SET a = 'Ä'", (), db.schema()) is None
    db.execute("INSERT INTO note(text) VALUES ('other tables are not concerned')")
    db.execute("DROP TABLE t")


def test_a_read_may_not_search_an_index_that_was_built_with_the_original(db):
    db.execute("CREATE INDEX folded ON tag(lower(name))")
    db.create_function("lower", 1, str.lower, deterministic=True)
    with pytest.raises(NotSupportedError, match="index was built without it"):
        db.execute(f"SELECT name {APPLES}")
    assert rows(db, "SELECT count(*) FROM tag") == [(2,)]


@pytest.mark.parametrize("through_sql", [False, True])
def test_a_file_may_come_with_a_collation_that_only_this_connection_has(start, config, extension, through_sql):
    """SQLite lists a collation that the schema names, even if nobody has registered it."""

    def backwards(left, right):
        return (left < right) - (left > right)

    with closing(sqlite3.connect(config.name)) as plain:
        plain.create_collation("backwards", backwards)
        plain.executescript(TAGS.replace("(name,", "(name COLLATE backwards UNIQUE,"))
    db = start(lambda registry: registry.load_extension(extension, entrypoint="adding"))
    rows(db, "SELECT * FROM note")
    db.execute(SETUP) if through_sql else db.create_collation("backwards", backwards)
    assert rows(db, "SELECT name FROM tag ORDER BY name") == [("ÄPFEL",), ("Birnen",)]
    refused_beyond_plain_reads(db, "SELECT name FROM tag ORDER BY name")


def test_a_read_with_a_replacement_is_not_checked_again_by_the_original(db):
    """The original would not see the new row, and let the transaction commit."""
    db.create_function("lower", 1, str.lower)
    db.execute("BEGIN")
    assert rows(db, "SELECT name FROM tag WHERE lower(name) = 'öl'") == []
    db.node.foreign("INSERT INTO tag VALUES ('ÖL', 0)")
    with pytest.raises(TransactionConflict, match=r"lower\(\) is registered on this connection only"):
        db.execute("INSERT INTO tag VALUES ('öl', 0)")


def test_what_one_connection_could_prepare_is_not_taken_for_everybodys(db, connect):
    view = "CREATE VIEW shown AS SELECT mine()"
    db.create_function("mine", 0, lambda: 1)
    for each in (db, connect()):
        with pytest.raises(NotSupportedError, match="mine"):
            each.execute(view)


# ---- on every connection


def for_writes(extension, **arguments):
    return lambda registry: registry.load_extension(extension, version="1", writes=True, **arguments)


def test_an_extension_for_writes_means_the_same_everywhere(start, extension):
    """The application's own code, which loads and sets up the same, changes nothing."""
    db = start(for_writes(extension, setup=f"{SETUP}; SELECT load_collation('second')"))
    load(db, extension.removesuffix(".so"))
    assert rows(db, "select  load_collation('backwards');") == [(None,)]
    db.executescript(f"{TAGS}; CREATE INDEX folded ON tag(lower(name) COLLATE second)")
    assert rows(db, f"SELECT name {APPLES}") == [("ÄPFEL",)]
    db.execute("BEGIN")
    db.execute("UPDATE tag SET used = 1")
    assert rows(db, f"SELECT name {APPLES}") == [("ÄPFEL",)]
    assert rows(db, BACKWARDS) == [("ÄPFEL",), ("Birnen",)]
    db.execute("COMMIT")
    assert db.execute(f"DELETE {APPLES}").rowcount == 1
    assert rows(db, "PRAGMA integrity_check") == [("ok",)]
    assert db._readers.current().reusable


def test_a_python_function_that_every_connection_has_may_be_registered_again(start):
    db = start(lambda registry: registry.create_function("lower", 1, str.lower))
    db.executescript(TAGS)
    db.create_function("lower", 1, str.lower)
    assert db.execute(f"DELETE {APPLES}").rowcount == 1


def test_an_extension_replaces_a_function_of_djangos_as_on_sqlite3(start, extension):
    assert rows(start(for_writes(extension, entrypoint="invisible")), "SELECT 'a' REGEXP 'b'") == [(7,)]


def test_another_extension_serves_all_reads_and_no_write(start, extension):
    db = start(lambda registry: registry.load_extension(extension, entrypoint="adding", setup=SETUP))
    db.executescript(TAGS)
    db.execute("BEGIN")
    db.execute("UPDATE tag SET used = 1")
    assert rows(db, "SELECT fold('Ä')") == [("ä",)]
    assert rows(db, BACKWARDS) == [("ÄPFEL",), ("Birnen",)]
    db.execute("CREATE TABLE new(a)")
    for sql in ("INSERT INTO new VALUES (fold('A'))", "CREATE INDEX i ON tag(name COLLATE backwards)"):
        with pytest.raises(NotSupportedError, match=r"for reads only.*writes=True"):
            db.execute(sql)
    db.execute("COMMIT")


@pytest.mark.skipif(not SPELLFIX.exists(), reason="this build of APSW brings no extensions")
def test_no_write_uses_a_module_of_an_extension_even_if_the_file_came_with_its_table(start, config):
    with closing(apsw.Connection(str(config.name))) as plain:
        plain.enable_load_extension(True)
        plain.load_extension(str(SPELLFIX))
        plain.execute("CREATE VIRTUAL TABLE old USING spellfix1; INSERT INTO old(word) VALUES ('pear')")
    db = start(for_writes(SPELLFIX))
    assert rows(db, "SELECT word FROM old") == [("pear",)]
    for sql in ("CREATE VIRTUAL TABLE new USING spellfix1", "INSERT INTO old(word) VALUES ('apple')"):
        with pytest.raises(NotSupportedError, match="module spellfix1"):
            db.execute(sql)
    db.execute("CREATE VIRTUAL TABLE temp.new USING spellfix1")


def test_nothing_is_registered_on_the_speculative_connection_alone(start, extension):
    """A later write would pass its dry run there, and then fail on every member."""
    db = start(for_writes(extension))
    db.executescript(TAGS)
    refused_beyond_plain_reads(db, SETUP)
    with pytest.raises(OperationalError, match="registers something on one connection only"):
        db.execute("UPDATE tag SET used = unmarked_load_collation('backwards') WHERE rowid = 1")
    db.execute("BEGIN")
    with pytest.raises(OperationalError, match="no such collation"):
        db.execute(f"INSERT INTO note {BACKWARDS}")
    db.rollback()
    assert db.execute("UPDATE tag SET used = 1 WHERE lower(used) = '0'").rowcount == 2


@pytest.mark.parametrize(
    ("register", "message"),
    [
        (lambda on, path: on.load_extension(path), r"replaces lower\(\).*writes=True"),
        (lambda on, path: on.load_extension(path, entrypoint="invisible"), r"replaces COLLATE nocase, regexp\(\)"),
        (lambda on, path: on.load_extension(path, writes=True), "add its version"),
        (lambda on, path: on.load_extension(f"{path}.missing"), r"fold\.so\.missing, which fails"),
        (lambda on, path: for_writes(path, setup="SELECT nothing()")(on), "whose setup.*fails"),
        (lambda on, path: for_writes(path, setup="CREATE TABLE t(a)")(on), "may not write"),
        (lambda on, path: for_writes(path, setup=f"SELECT load_extension('{path}')")(on), "not authorized"),
        (lambda on, path: (for_writes(path)(on), on.execute(SETUP)), "setup="),
    ],
)
def test_a_mistake_in_loading_names_the_setting_and_the_cure(start, extension, register, message):
    with pytest.raises(OperationalError, match=rf'OPTIONS\["functions"\].*{message}'):
        start(lambda registry: register(registry, extension))


def test_reindex_mends_the_indexes_after_a_replacement_or_reports_duplicates(start, config, extension):
    with closing(sqlite3.connect(config.name)) as plain:
        plain.executescript(f"{TAGS}; CREATE UNIQUE INDEX i ON tag(lower(name)); INSERT INTO tag VALUES ('äpfel', 1)")
    with pytest.raises(IntegrityError):
        start(for_writes(extension)).execute("REINDEX")
    start(lambda _registry: None).execute("DELETE FROM tag WHERE used")
    db = start(for_writes(extension))
    assert rows(db, f"SELECT name {APPLES}") == []
    db.execute("REINDEX")
    assert rows(db, f"SELECT name {APPLES}") == [("ÄPFEL",)]
