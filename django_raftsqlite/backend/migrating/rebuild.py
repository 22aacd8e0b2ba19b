"""The rebuild of a table: https://sqlite.org/lang_altertable.html#otheralter. Only this module knows its steps."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext
from typing import Any

import django
from django.db import NotSupportedError
from django.db.backends.sqlite3.schema import DatabaseSchemaEditor as DjangoEditor
from django.db.backends.utils import strip_quotes

from ...core.sqlite.sql.create_table import Clause, clauses_of, joined, split, written_columns
from ...core.sqlite.text import has_keyword, quoted
from .declarations import without_stale
from .stored import Table, views_of

COPY_PREFIX = "new__"
"""What Django puts before the name of a table to name its copy."""

_COPY_COUNTER = f"""INSERT INTO sqlite_sequence \
SELECT '{COPY_PREFIX}' || ?1, seq FROM sqlite_sequence WHERE name = ?1 COLLATE NOCASE"""
"""Gives a table's counter to its copy, which would otherwise repeat the ids of deleted rows."""
_ROWID = "_rowid_"
_HAS_ROWID = "SELECT 1 FROM pragma_table_list(?1) WHERE NOT wr"
_HAS_BARE_ROWID = f"""{_HAS_ROWID} AND (EXISTS (SELECT 1 FROM pragma_index_list(?1) WHERE origin = 'pk')
OR NOT EXISTS (SELECT 1 FROM pragma_table_info(?1) WHERE pk))"""
"""Finds a table whose rowid is none of its columns."""


class Participant:
    """A hook into a rebuild, which keeps something that Django would lose, changes the copied values, or checks them.

    Each rebuild makes its own objects of the editor's ``_participants``.
    """

    def __init__(self, rebuild: Rebuild) -> None:
        self.rebuild = rebuild
        self.editor = rebuild.editor

    def around(self) -> AbstractContextManager[None]:
        """Return the context of all steps, within their transaction."""
        return nullcontext()

    def clauses(self) -> Sequence[Clause]:
        """Return what the new table must have besides the model's definition. Its columns are copied too."""
        return ()

    def values(self) -> dict[str, str]:
        """Return the SQL to copy in place of some of the old table's columns, by their names."""
        return {}

    def extras(self) -> dict[str, str]:
        """Return the SQL for columns of the new table that Django does not fill, by their names."""
        return {}

    def before_drop(self) -> None:
        """Look at the old table and its filled copy."""


class KeepingRowids(Participant):
    """Keeps the rowids of a table whose key is no integer, since an index of FTS5, for one, refers to them."""

    def extras(self) -> dict[str, str]:
        table = self.rebuild.table
        keeps = not self.editor.collect_sql and self.editor.look_up(_HAS_BARE_ROWID, COPY_PREFIX + table)
        return {_ROWID: _ROWID} if keeps and self.editor.look_up(_HAS_ROWID, table) else {}


class Converting(Participant):
    """Converts values while a rebuild copies them, before the new column's affinity can change them."""

    def values(self) -> dict[str, str]:
        found: dict[str, str] = self.editor.conversions.take(self.rebuild.table)
        return found

    def extras(self) -> dict[str, str]:
        field = self.rebuild.created
        sql = field and self.editor.conversions.of_added(self.rebuild.model, field)
        return {field.column: sql} if sql else {}


class Rebuild:
    """One rebuild of a model's ``table``, in which a field may be ``created``, ``deleted`` or ``altered``.

    Django's procedure gets this object in place of the editor, so each step arrives as a call of its own. If the
    steps are not the expected ones, NotSupportedError is raised, and the table stays as it was.
    """

    def __init__(
        self, editor: Any, model: Any, created: Any, deleted: Any, altered: Sequence[tuple[Any, Any]]
    ) -> None:
        self.editor = editor
        self.model = model
        self.table = strip_quotes(model._meta.db_table)
        self.created = created
        self.deleted = deleted
        self.altered = altered
        self.given_up: set[str] = set(editor.being_removed)  # the indexes and constraints that are meant to go
        self.order: list[str] = []  # the columns that must come first, if their places matter
        self._steps = ["create", "copy", "drop", "rename"]
        self._participants: list[Participant] = [each(self) for each in editor._participants]
        self._added: list[Clause] = []

    def run(self) -> None:
        editor = self.editor
        leaving = [self.deleted] if self.deleted else [old for old, _ in self.altered]
        coming = [new for _, new in self.altered] + ([self.created] if self.created else [])
        # Without one transaction, what others write between the copy and the DROP TABLE would be lost.
        with editor.one_transaction(), without_stale(self.model, leaving, coming), ExitStack() as stack:
            for each in self._participants:
                stack.enter_context(each.around())
            DjangoEditor._remake_table(self, self.model, self.created, self.deleted, self.altered)  # type: ignore[attr-defined]
            editor.deferred_sql = self.deferred_sql  # Django has run and replaced the list
            if self._steps:
                raise self._unexpected()

    def definition(self, sql: str) -> str:
        """Return the model's `CREATE TABLE` with the participants' clauses."""
        if not (self._added or self.order):
            return sql
        head, _, options = split(sql)
        places: dict[str | None, int] = {column: place for place, column in enumerate(self.order)}
        clauses = sorted([*clauses_of(sql), *self._added], key=lambda each: places.get(each.column, len(places)))
        return f"{head}({joined(clauses)}){options}"

    # ---- what Django's procedure calls

    def create_model(self, model: Any) -> None:
        """Create the copy."""
        self._begin("create")
        self._added = [clause for each in self._participants for clause in each.clauses()]
        self.editor._change_counters(_COPY_COUNTER, self.table)
        self.editor.create_model(model)

    def execute(self, sql: Any) -> None:
        """Fill the copy, or create an index after the last step.

        The SQL runs without parameters, so that a `%s` within a constant stays as it is.
        """
        if self._steps:
            self._begin("copy")
            sql = self._copying(str(sql))
        self.editor.execute(sql, None)

    def delete_model(self, model: Any, handle_autom2m: bool = True) -> None:
        """Drop the old table."""
        self._begin("drop")
        for each in self._participants:
            each.before_drop()
        self.editor.delete_model(model, handle_autom2m=handle_autom2m)

    def alter_db_table(self, model: Any, old: str, new: str) -> None:
        """Give the table's name to the copy."""
        self._begin("rename")
        self.editor.alter_db_table(model, old, new)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.editor, name)

    def _copying(self, sql: str) -> str:
        """Return Django's `INSERT` with the participants' columns and values."""
        quote = self.editor.quote_name
        head = f"INSERT INTO {quote(COPY_PREFIX + self.table)} "
        source = quote(self.table)
        if not sql.startswith(f"{head}(") or not sql.endswith(f" FROM {source}"):
            raise self._unexpected()
        _, columns, rest = split(sql)
        selected = rest.removeprefix(" SELECT ").removesuffix(f" FROM {source}")
        extras = {name: value for each in self._participants for name, value in each.extras().items()}
        more = "".join(f"{quoted(column)}, " for column in (*extras, *written_columns(self._added)))
        changed = {name: value for each in self._participants for name, value in each.values().items()}
        values = [f"{value} AS {quote(name)}" for name, value in (changed | extras).items()]
        if values:  # of two columns with one name, the outer query reads the first
            source = f"(SELECT {', '.join(values)}, * FROM {source})"
        limit = "" if self.editor.copies_rows else " LIMIT 0"
        insert = f"{_copying_verb(joined(self._added))} INTO {quote(COPY_PREFIX + self.table)}"
        return f"{insert} ({more}{columns}) SELECT {more}{selected} FROM {source}{limit}"

    def _begin(self, step: str) -> None:
        if self._steps[:1] != [step]:
            raise self._unexpected()
        del self._steps[0]

    def _unexpected(self) -> NotSupportedError:
        return NotSupportedError(
            f"The table {self.table} is not rebuilt, since Django {django.__version__} does that by unknown steps. "
            "Upgrade django-raftsqlite, or go back to your previous Django."
        )


def _copying_verb(definition: str) -> str:
    """Return the verb that fills a table. A write under its ON CONFLICT FAIL would be refused."""
    return "INSERT OR ABORT" if has_keyword(definition, "FAIL") else "INSERT"


def rebuild_script(editor: Any, table: Table) -> list[str]:
    """Return the statements that give a table these clauses and parts, without a model. It keeps its columns."""
    name = quoted(table.name)
    copy = quoted(COPY_PREFIX + table.name)
    parts = [*dict.fromkeys([*views_of(editor, table.name), *table.parts])]
    create = f"CREATE TABLE {copy} ({joined(table.clauses)}){table.options}"
    rowid = [_ROWID] if editor.look_up(_HAS_BARE_ROWID, table.name) else []
    columns = ", ".join([*rowid, *map(quoted, written_columns(table.clauses))])
    return [
        *(f"DROP {part.kind.upper()} {quoted(part.name)}" for part in reversed(parts) if part.kind != "index"),
        create,
        f"SELECT * FROM {copy} UNION ALL SELECT * FROM {name} LIMIT 0 /* fails if the table has more columns */",
        *[_COPY_COUNTER.replace("?1", editor.quote_value(table.name))] * has_keyword(create, "AUTOINCREMENT"),
        f"{_copying_verb(create)} INTO {copy} ({columns}) SELECT {columns} FROM {name}",
        f"DROP TABLE {name}",
        f"ALTER TABLE {copy} RENAME TO {name}",
        *(part.sql for part in parts),
    ]
