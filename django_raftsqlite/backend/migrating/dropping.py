"""Drops the indexes, constraints and views that need a dropped column or table, as PostgreSQL does."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Sequence
from typing import Any

from django.db import DatabaseError, NotSupportedError

from ...core.sqlite.sql.create_table import Clause
from ...core.sqlite.text import folded, quoted, tokens, without_comments
from .advice import is_refusal, warn_of_drop
from .rebuild import rebuild_script
from .stored import Part, Table, needing, read_table, savepoint, views_of

BY_DJANGO = re.compile(r'CREATE (UNIQUE )?INDEX ".*_[0-9a-f]{8}(?:_uniq)?" (?:/\*.*\*/ )?ON "[^"]*" \((.*)\)')
"""The index of a field or of ``unique_together``, whose name may be that of a former table or column."""

_NAME = r'"(?:[^"]|"")+"|`[^`]+`|\[[^\]]+\]|[\w$]+'
_DROP = rf" *DROP +(?:COLUMN +)?(IF +EXISTS +)?({_NAME})(?: +(CASCADE)| +RESTRICT)? *"
_ALTER = rf'(?i)ALTER +TABLE +(?:IF +EXISTS +)?(?:ONLY +)?(?:"?(?:main|public)"?\.)?({_NAME})({_DROP}(?:,{_DROP})*)'
_WITH_FOREIGN_KEYS = """
SELECT DISTINCT child.name FROM sqlite_schema AS child, pragma_foreign_key_list(child.name) AS key
WHERE child.type = 'table' AND instr(lower(child.sql), ?1) AND key."table" = ?1 COLLATE NOCASE
AND NOT EXISTS (SELECT 1 FROM sqlite_schema WHERE name = ?1 COLLATE NOCASE)
"""


def dropping_columns(editor: Any, execute: Callable[..., Any], sql: str, params: Any, *others: Any) -> Any:
    """Wrap a migration's statement. If SQLite refuses a DROP COLUMN, drop what needs the column, and try again."""
    try:
        return execute(sql, params, *others)
    except DatabaseError as error:
        found = re.fullmatch(_ALTER, without_comments(sql).strip("; ")) if is_refusal(error) else None
        if found is None or not (table := read_table(editor, next(tokens(found[1])).name)).clauses:
            raise
    with savepoint(editor), editor.own_sql():
        for if_exists, name, cascade in re.findall(_DROP, found[2], re.IGNORECASE):
            column = folded(next(tokens(name)).name)
            if cascade:
                drop_computed_from(editor, table.name, column)
            table = read_table(editor, table.name)
            if column in table.columns or not if_exists:
                _release(editor, table, column)
                execute(f"ALTER TABLE {quoted(table.name)} DROP COLUMN {quoted(column)}", None, *others)
    return None


def _release(editor: Any, table: Table, column: str) -> None:
    """Drop the indexes and constraints that need a column."""
    users = needing(editor, table, column)
    drop_parts(editor, users.parts, column)
    constraints = [clause for clause in users.clauses if not clause.is_computed]
    keys = [clause for clause in table.clauses if clause.column == column and clause.kind in {"PRIMARY", "UNIQUE"}]
    _drop_clauses(editor, table.name, constraints + keys)
    for clause in constraints:
        warn_of_drop("constraint", clause.name or clause.sql, table.name, needs(column))


def needs(column: str) -> str:
    """Return the reason for which something goes with a column."""
    return f"because it needs the removed column {column}"


def drop_parts(editor: Any, parts: Sequence[Part], column: str) -> None:
    """Drop the indexes that need a column, and name those that a person has written.

    Raise NotSupportedError for a project's trigger, which may do much that has nothing to do with the column.
    """
    for part in parts:
        if part.kind == "trigger" and not part.is_ours:
            raise NotSupportedError(
                f"The column {column} is not removed, because the trigger {part.name} needs it. "
                "Earlier in the migration, drop the trigger with RunSQL, and create it again without the column."
            )
    for part in parts:
        editor.execute(f"DROP {part.kind.upper()} {quoted(part.name)}", None)
        if not part.is_ours and not BY_DJANGO.fullmatch(part.sql):
            warn_of_drop(part.kind, part.name, part.table, needs(column))


def drop_computed_from(editor: Any, table: str, column: str, spared: Collection[str] = ()) -> None:
    """Drop the generated columns that are computed from a column, as PostgreSQL's CASCADE does."""
    stored = read_table(editor, table)
    computed = [each for each in stored.clauses if each.is_computed and each.column not in spared]
    for clause in needing(editor, stored._replace(parts=[]), column).clauses if computed else ():
        if clause in computed:
            editor.execute(f"ALTER TABLE {quoted(table)} DROP COLUMN {quoted(str(clause.column))}", None)
            warn_of_drop("column", str(clause.column), table, needs(column))


def drop_references(editor: Any, parent: str) -> None:
    """Drop the foreign keys to a table, unless it exists. SQLite would refuse each write to their tables."""
    for (child,) in editor.look_up(_WITH_FOREIGN_KEYS, folded(parent)):
        clauses = [clause for clause in read_table(editor, child).clauses if clause.parent == folded(parent)]
        _drop_clauses(editor, child, clauses)
        for clause in clauses:
            name = clause.name or clause.column or clause.sql
            warn_of_drop("foreign key", name, child, f"because it needs the removed table {parent}")


def drop_views(editor: Any, table: str) -> None:
    """Drop the views that have read a dropped table. SQLite would refuse each later rebuild of any table."""
    for view in (part.name for part in views_of(editor, table) if part.kind == "view"):
        try:
            editor.look_up(f"SELECT 1 FROM {quoted(view)} LIMIT 0")
        except DatabaseError as error:
            if not is_refusal(error):
                raise
            editor.execute(f"DROP VIEW {quoted(view)}", None)
            warn_of_drop("view", view, table, f"because it needs the removed table {table}")


def _drop_clauses(editor: Any, name: str, clauses: Sequence[Clause]) -> None:
    """Drop constraints. Only a named check goes without a rebuild: https://sqlite.org/lang_altertable.html."""
    table = read_table(editor, name)
    if all(clause.kind == "CHECK" and clause.name for clause in clauses):
        script = [f"ALTER TABLE {quoted(name)} DROP CONSTRAINT {quoted(str(each.name))}" for each in clauses]
    else:
        script = rebuild_script(
            editor, table._replace(clauses=[each for each in table.clauses if each not in clauses])
        )
    with editor.one_transaction():
        for statement in script:
            editor.execute(statement, None)
