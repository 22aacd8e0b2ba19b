"""``python -m benchmarks.site.dqlite ADDRESS FILE`` loads a SQLite file into the dqlite cluster at that address."""

import sqlite3
import sys
from contextlib import closing

import dqlitedbapi

from . import DATABASE

address, file = sys.argv[1:]
with closing(sqlite3.connect(file)) as source, closing(dqlitedbapi.connect(address, database=DATABASE)) as target:
    cursor = target.cursor()
    # The driver enforces foreign keys, so all tables must exist before the first row.
    for sql in sorted(source.iterdump(), key=lambda sql: not sql.startswith(("BEGIN", "CREATE"))):
        cursor.execute(sql)
