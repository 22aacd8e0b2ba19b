"""All that the core knows about the tables of the services, such as the cache, the keys and the uploaded files.

The core cannot import the services, so their names and statements are repeated here, and nowhere else. A test
compares this module with the SQL that the services really send.
"""

import re

PREFIX = "raftsqlite_"
"""The prefix of the services' tables, whose automatic ids no application sees."""

NAMED_BY_UNIQUE_KEY = frozenset({"raftsqlite_cache", "raftsqlite_keys"})
"""The tables whose rows are named by their unique constraint, since any writer may take the next id."""

IN_COMMIT_ORDER = "raftsqlite_notices"
"""The table whose new rows get their ids at COMMIT, because its readers rely on that order."""

CREATES_NOTICES = f"CREATE TABLE IF NOT EXISTS {IN_COMMIT_ORDER} "
"""The beginning of the one schema change that a transaction can repeat whatever others have done meanwhile."""

EXPIRING_ROWS = {"raftsqlite_keys": "expires IS NOT NULL", "raftsqlite_cache": "true", "raftsqlite_channels": "true"}
"""The condition for the rows that a restore deletes, by table. Their expiry times refer to the source's log time."""

BOOKKEEPING = re.compile(
    r"""UPDATE\ raftsqlite_files\ SET\ state\ =\ '(?:deleted|dead)'  # deleting a file, and the sweep
    | INSERT\ OR\ REPLACE\ INTO\ raftsqlite_run\b  # the record of a scheduled job
    | UPDATE\ "django_tasks_database_dbtaskresult"\ SET\ [^;]{0,200}"finished_at"  # the result of a task
    """,
    re.VERBOSE,
)
"""The pattern of the services' statements that still run on a full disk, although they delete nothing."""

INVERTED = "raftsqlite_inverted"
"""The prefix of the inverted indexes' tables and triggers. No logical copy has them."""

CHANGES = "raftsqlite_changes"
"""The name of the change feed's table, and the prefix of its triggers and of its list of watched tables."""
WATCHED = f"{CHANGES}_tables"
NEWEST = f"(SELECT ifnull(max(id), 0) FROM {CHANGES})"

DERIVED = (INVERTED, CHANGES)
"""The prefixes of our own triggers on a project's tables, and of the tables that those triggers write.

The triggers only note a written row's primary key, in bounded time, and so count as no triggers. They fire again at
apply, where they may write other values than before. The tables have no rowids, take no row locks, and are in no
access set. Apply's digest covers them like any other table.
"""

NOT_DERIVED = " AND ".join(f"name NOT GLOB '{prefix}*'" for prefix in DERIVED)
"""The SQL condition for the rows of `sqlite_schema` whose names have none of the prefixes in DERIVED."""

COMPANION = "raftsqlite_sorted"
"""The prefix of the indexes that repeat a project's index in a locale's order. No logical copy has them."""
