"""The documented differences from PostgreSQL, and the SQL with which PostgreSQL's clients imitate them."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from enum import Enum
from typing import Any

from django.db import connection

FOREIGN_KEYS = (
    ("order", "product"),
    ("voucher", "product"),
    ("product_tags", "product"),
    ("product_tags", "tag"),
    ("line", "order"),
    ("line", "product"),
    ("payment", "account"),
)
"""The child and the parent of each foreign key, in the order of their definitions."""
PARENT_WAITS = 3
"""The waits after which a COMMIT keeps the parents that it has."""

_ORPHANS = " UNION ".join(
    f"SELECT 1 FROM oracle_{child} WHERE {parent}_id > 0 AND {parent}_id NOT IN (SELECT id FROM oracle_{parent})"
    for child, parent in FOREIGN_KEYS
)
_REFERENCES = " UNION ALL ".join(
    f"SELECT cmin::text::int, {number}, id::text, '{parent}', {parent}_id FROM oracle_{child} WHERE {parent}_id > 0"
    for number, (child, parent) in enumerate(FOREIGN_KEYS)
)
_CLAUSES = re.compile(
    r"(?:UPDATE (?P<table>\S+) SET .*?|(?:SELECT .*?|DELETE) FROM (?P<sources>.*?))"
    r"(?P<where>(?: WHERE (?P<condition>.*?))?)(?P<order>(?: ORDER BY .*?)?)(?: LIMIT (?P<limit>\d+))?(?: FOR .*)?"
)
_LOCKING = re.compile(r" FOR (NO KEY )?UPDATE[A-Z ]*")
_NEVER_WAITING = re.compile(r" FOR (NO KEY )?UPDATE.* (NOWAIT|SKIP LOCKED)")
_LOCKING_SUBQUERY = re.compile(r"(UPDATE .*? = \()(SELECT .* FOR (?:NO KEY )?UPDATE)(\))")


class Imitation(Enum):
    """A documented difference that PostgreSQL's clients can imitate. The value is quoted from the manual."""

    CHECKS_ANEW = "checks the rows that it had found against the newest state"
    FREES_UNMATCHED = "frees a row that no longer matches"
    LOSES_ITS_PLACE = "frees those, and queues for them again"
    TABLE_WAITER_IS_PASSED = "Transactions that have other locks may pass it"
    PARENTS_STAY_FREE = "waits for one parent row, it keeps no other"
    COMMIT_PASSES = "may pass those who wait to lock that row"
    DEADLOCK_ENDS_ALL = "whole transaction, even in a savepoint"
    AUTOCOMMIT_RETRIES = "Outside `atomic()`, the write is retried."
    ORPHAN_FAILS_AT_ONCE = "would orphan a locked row fails without waiting"
    KEPT_KEY_IS_NOT_CHECKED = "does not wait for the target of a foreign key that the transaction has not changed"
    SKIPPED_JOIN_LOCKS_NOTHING = "locks none of the rows of a joined result that it skips"


def send(sql: str) -> Any:
    """Run a statement on PostgreSQL without a pause, and return its cursor."""
    with connection.wrap_database_errors:
        return connection.connection.execute(sql)


def without_locks(sql: str) -> str:
    return _LOCKING.sub("", sql)


def waits_for_found_rows(sql: str) -> bool:
    """Return whether a statement first finds rows, and may then have to wait for them."""
    locks = sql.startswith(("UPDATE", "DELETE")) or (sql.startswith("SELECT") and _LOCKING.search(sql) is not None)
    return locks and not _NEVER_WAITING.search(sql)


def fills_a_limit(sql: str) -> bool:
    """Return whether a statement may replace the rows that it has found. The LIMIT of ``get()`` does not count."""
    return re.search(r" LIMIT \d\b", sql) is not None


def locks_a_table(sql: str) -> bool:
    """Return whether a statement locks a whole table here."""
    return sql.startswith("SELECT") and ("oracle_accountview" in sql or '"oracle_account" U0' in sql)


def awaits_parents(sql: str) -> bool:
    """Return whether a statement may be a COMMIT, which can wait for the parents of its rows."""
    return sql.startswith(("COMMIT", 'INSERT INTO "oracle_line" '))


def may_be_passed(sql: str, later: str, imitations: Collection[Imitation], *, first: bool, has_locks: bool) -> bool:
    """Return whether a ``later`` waiter may get a row before this statement, which PostgreSQL's queue would prevent.

    ``first`` means that the later waiter is to win the race, and ``has_locks`` that it may have other locks.
    """
    if locks_a_table(sql):
        return Imitation.TABLE_WAITER_IS_PASSED in imitations and (first or (has_locks and not locks_a_table(later)))
    is_passed = Imitation.COMMIT_PASSES in imitations and awaits_parents(later) and waits_for_found_rows(sql)
    return first and (is_passed or (Imitation.LOSES_ITS_PLACE in imitations and fills_a_limit(sql)))


class FoundRows:
    """The rows of an UPDATE, a DELETE or a locking SELECT. It gets others than its first only to fill a LIMIT.

    If a write has a locking subquery, they are the rows of that subquery, which runs first here.
    """

    def __init__(self, sql: str) -> None:
        write = _LOCKING_SUBQUERY.fullmatch(sql)
        opening, sql, closing = write.groups() if write else ("", sql, "")
        clauses = _CLAUSES.fullmatch(_outer_level(sql))
        assert clauses, sql
        table, sources, condition, self._order = (
            sql[slice(*clauses.span(name))] for name in ("table", "sources", "condition", "order")
        )
        self._before, self._after = opening + sql[: clauses.start("where")], sql[clauses.end("where") :] + closing
        self._source, self._limit = table or sources, clauses["limit"] and int(clauses["limit"])
        alias = self._source.split()[1 if write else 0]
        self._id = f"lower({alias}.id::text)"  # which also leaves the choice of an index alone
        self._condition = condition or "true"
        self._candidates: list[str] | None = None
        self._rows: list[str] = []
        self._may_be_more = False

    def look(self) -> None:
        """Find the rows. If that was done before, check them, and replace those of a LIMIT that no longer match."""
        if self._candidates is None:
            self._rows = self._candidates = self._select(self._condition, self._limit)
            self._may_be_more = len(self._rows) == self._limit
            return
        matching = set(self._select(self._among(self._candidates)))
        rows = [each for each in self._candidates if each in matching]
        if len(rows) < len(self._candidates) and self._may_be_more:
            others = [each for each in self._select(self._condition) if each not in matching]
            if others:  # a statement that finds none here may still search after its next wait
                rows = self._candidates = [*rows, *others]
                self._may_be_more = False
        self._rows = rows[: self._limit]

    def statement(self) -> str:
        """Return the statement for these rows alone."""
        return f"{self._before} WHERE {self._among(self._rows)}{self._after}"

    def _among(self, ids: list[str]) -> str:
        return f"({self._condition}) AND {self._id} = ANY ('{{{','.join(ids)}}}')"

    def _select(self, condition: str, limit: int | None = None) -> list[str]:
        sql = f"SELECT {self._id} FROM {self._source} WHERE {condition}{self._order} LIMIT {limit or 'ALL'}"
        return [each for (each,) in send(without_locks(sql))]


def _outer_level(sql: str) -> str:
    """Replace all strings and parentheses with as many underscores."""
    for pattern in ("'[^']*'", r"\([^()]*\)"):
        while (masked := re.sub(pattern, lambda found: "_" * len(found[0]), sql)) != sql:
            sql = masked
    return sql


def has_orphans() -> bool:
    return bool(send(_ORPHANS).fetchall())


def await_parents(outsider: Any) -> None:
    """Lock the parents of the transaction's new references, all or none. ``outsider`` is another connection."""
    with outsider.cursor() as cursor:
        cursor.execute(_REFERENCES)
        committed = {row[1:] for row in cursor}
    parents = [row[3:] for row in sorted(send(_REFERENCES)) if row[1:] not in committed]
    queries = [f"SELECT 1 FROM oracle_{table} WHERE id = {key}" for table, key in parents]
    send("SAVEPOINT parents")
    for _ in range(PARENT_WAITS):
        busy = (each for each in queries if send(f"{each} FOR KEY SHARE SKIP LOCKED").rowcount < send(each).rowcount)
        if (awaited := next(busy, None)) is None:
            return
        send("ROLLBACK TO parents")
        send(f"{awaited} FOR KEY SHARE")


def keeps_its_product(sql: str, parameters: Any) -> bool:
    """Return whether a statement in a transaction updates orders without changing their foreign key."""
    if connection.get_autocommit() or not sql.startswith('UPDATE "oracle_order" '):
        return False
    if not sql.startswith('UPDATE "oracle_order" SET "product_id" = %s WHERE'):
        return "product_id" not in sql.partition(" WHERE ")[0]
    moved = "SELECT 1 FROM oracle_order WHERE product_id <> %s AND id = %s"
    return not connection.connection.execute(moved, parameters).fetchall()


def undone_if_empty(run: Callable[[], Any], cursor: Any) -> Any:
    send("SAVEPOINT skipping")
    result = run()
    if not cursor.rowcount:
        send("ROLLBACK TO skipping")
    return result


def without_key_checks(run: Callable[[], Any]) -> Any:
    send("SET LOCAL session_replication_role = replica")
    result = run()  # after an error, the rollback restores the setting
    send("SET LOCAL session_replication_role = origin")
    return result
