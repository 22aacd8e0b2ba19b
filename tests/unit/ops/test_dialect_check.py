"""The system check finds the definitions that get writes refused, and migrations can still change their tables."""

from collections.abc import Iterator

import pytest
from django.db import connection

from django_raftsqlite.backend.migrating.rebuild import rebuild_script
from django_raftsqlite.backend.migrating.stored import read_table
from django_raftsqlite.ops.checks import dialect

pytestmark = pytest.mark.usefixtures("database")


@pytest.fixture
def cursor(database: object) -> Iterator[object]:
    with connection.cursor() as cursor:
        cursor.execute("CREATE TABLE guarded (x UNIQUE ON CONFLICT FAIL)")
        cursor.execute("INSERT OR ABORT INTO guarded VALUES (1)")
        cursor.execute("CREATE TRIGGER tally AFTER DELETE ON guarded BEGIN SELECT changes(); END")
        yield cursor
    with connection.cursor() as cursor:
        cursor.execute("DROP TABLE guarded")


def test_djangos_schema_and_that_of_the_services_get_no_warning():
    assert dialect.of_schema(connection) == []


@pytest.mark.usefixtures("cursor")
def test_the_check_names_the_table_and_each_reason():
    fail, count = dialect.of_schema(connection)
    assert {(each.id, each.msg) for each in (fail, count)} == {
        ("raftsqlite.W075", "default: Writes that use guarded are refused.")
    }
    assert "Write ABORT instead" in fail.hint
    assert "changes() in the trigger tally" in count.hint


def test_such_a_table_can_be_rebuilt(cursor):
    with connection.schema_editor() as editor:
        for sql in rebuild_script(editor, read_table(editor, "guarded")):
            editor.execute(sql, None)
    assert cursor.execute("SELECT x FROM guarded").fetchall() == [(1,)]
