"""A dump has the same texts, whichever encoding the database file has."""

from contextlib import closing

import apsw
import pytest

from django_raftsqlite.http.dumps import dump


@pytest.mark.parametrize("encoding", ["UTF-8", "UTF-16le", "UTF-16be"])
def test_a_dump_loads_with_the_texts_of_its_source(encoding):
    rows = [("plain",), ("Übung",), ("日本",), ("a\0b",), ("",)]
    with closing(apsw.Connection(":memory:")) as source, closing(apsw.Connection(":memory:")) as target:
        source.execute(f"PRAGMA encoding = '{encoding}'; CREATE TABLE t (x)")
        source.executemany("INSERT INTO t VALUES (?)", rows)
        target.execute("".join(dump(source)))
        assert target.execute("SELECT x FROM t").fetchall() == rows
