"""Compares a stored table with the one that the schema editor would create for its model."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from django.db.backends.utils import strip_quotes

from ...postgresql.inverted.catalog import is_stub
from ...sqlite.sql.create_table import Clause, Column, clauses_of, columns_of, split
from ...sqlite.text import folded, quoted, tokens
from ..declarations import without_stale
from ..dropping import BY_DJANGO
from ..rebuild import rebuild_script
from ..stored import Part, Table, read_table
from .history import History
from .rules import CHECK, INDEX, UNIQUE, Rule, rules_of, words_of


class Comparison:
    """The ``differences`` of a table from its model, as sentences, and the ``statements`` that mend them all.

    ``notes`` has what may be meant, though no migration shows that. No statement drops a column.
    """

    def __init__(self, connection: Any, model: Any, history: Callable[[], History]) -> None:
        self.differences: list[str] = []
        self.statements: list[str] = []
        self.notes: list[str] = []
        self._model, self._history = model, history
        self._editor = editor = connection.schema_editor(collect_sql=True)
        self._name = name = strip_quotes(model._meta.db_table)
        stored = read_table(editor, name)
        if not stored.clauses and editor.look_up("SELECT 1 FROM sqlite_schema WHERE name = ? COLLATE NOCASE", name):
            return  # a view or a virtual table stands in for it
        sql, declared = self._declared()
        if not stored.clauses:
            self._differ("The table is missing.", sql, *(each.sql for each in declared.parts))
            return
        # These three follow the mending, so that a rebuild at its end knows the whole table.
        self._columns = columns_of(stored.clauses)
        self._constraints = [each for each in stored.clauses if each.column is None]
        self._parts = [each for each in stored.parts if not each.is_ours]
        self._needs_rebuild = False
        self._compare_columns(columns_of(declared.clauses))
        before = columns_of(stored.clauses)
        self._changed_columns = {name for name, column in self._columns.items() if column != before.get(name)}
        self._compare_rules(declared, self._as_mended(stored))
        if self._needs_rebuild:
            self.statements += rebuild_script(editor, self._as_mended(stored))

    def _declared(self) -> tuple[str, Table]:
        editor, model = self._editor, self._model
        editor.deferred_sql = []
        with without_stale(model):
            sql, params = editor.table_sql(model)
            others = [str(each) for each in (*editor.deferred_sql, *editor._model_indexes_sql(model)) if each]
        sql = sql % tuple(map(editor.quote_value, params)) if params else sql
        indexes = [each for each in others if each.startswith(("CREATE INDEX", "CREATE UNIQUE INDEX"))]
        parts = [Part("index", _index_name(each), folded(self._name), each) for each in indexes]
        checks = [each.partition(" ADD ")[2] for each in others if " ADD CONSTRAINT " in each]
        head, listed, _ = split(sql)
        sql = f"{head}({', '.join([listed, *checks])})"
        return sql, Table(self._name, clauses_of(sql), "", parts)

    def _as_mended(self, stored: Table) -> Table:
        clauses = [clause for column in self._columns.values() for clause in column.clauses]
        return stored._replace(clauses=clauses + self._constraints, parts=[*self._parts])

    def _differ(self, sentence: str, *statements: str | None) -> None:
        """Record a difference. None stands for a statement that SQLite lacks."""
        self.differences.append(sentence)
        self.statements += filter(None, statements)
        if None in statements:
            self._needs_rebuild = True

    def _alter(self, change: str) -> str:
        return f"ALTER TABLE {quoted(self._name)} {change}"

    # ---- columns

    def _compare_columns(self, declared: dict[str, Column]) -> None:
        for name, column in self._columns.items():
            is_filled = column.having("DEFAULT", "GENERATED", "AS", "PRIMARY")
            if name not in declared and column.having("NOT") and not is_filled:
                what = f"It has the NOT NULL column {column.name}, which the model lacks, so each insert fails."
                self._differ(what, self._set_null(column, []))
        for name, wanted in declared.items():
            if name in self._columns:
                self._compare_column(self._columns[name], wanted)
            else:
                self._add_column(name, wanted)

    def _add_column(self, name: str, wanted: Column) -> None:
        (field,) = (
            each for each in self._model._meta.local_concrete_fields if folded(strip_quotes(each.column)) == name
        )
        first = wanted.having("COLUMN", "COLLATE", "CHECK", "REFERENCES")  # ADD COLUMN takes these in any table
        self._columns[name] = column = Column(first)
        statements: list[str | None] = [self._alter(f"ADD COLUMN {' '.join(each.sql for each in first)}")]
        if (value := self._value_for_old_rows(field)) != "NULL":
            statements.append(f"UPDATE {quoted(self._name)} SET {wanted.written} = {value}")
        if wanted.having("NOT"):
            statements.append(self._set_null(column, wanted.having("NOT")))
        if rest := wanted.having("DEFAULT", "GENERATED"):
            column.clauses.extend(rest)
            statements.append(None)
        self._differ(f"The column {wanted.name} is missing.", *statements)

    def _value_for_old_rows(self, field: Any) -> str:
        editor = self._editor
        if field.has_db_default():
            return str(editor.db_default_sql(field)[0])
        if field.generated or (field.has_default() and callable(field.default) and field.default not in {list, dict}):
            return "NULL"  # the project's function might write
        return str(editor.prepare_default(editor.effective_default(field)))

    def _compare_column(self, column: Column, wanted: Column) -> None:
        is_required = bool(wanted.having("NOT"))
        if bool(column.having("NOT")) != is_required and not column.having("PRIMARY", "GENERATED", "AS"):
            what = f"The column {column.name} {'allows' if is_required else 'refuses'} NULL, unlike its field."
            self._differ(what, self._set_null(column, wanted.having("NOT")))
        aspects = {
            "has another type than": (_affinity, "COLUMN"),
            "has another collation than": (_collation, "COLLATE"),
            "differs in being generated from": (_is_generated, "GENERATED AS"),
        }
        if _default(wanted) not in {None, "null"}:  # a column may have kept the default with which it was added
            aspects["lacks the db_default of"] = (_default, "DEFAULT")
        for verb, (read, kinds) in aspects.items():
            if read(column) != read(wanted):
                _replace(column, column.having(*kinds.split()), wanted.having(*kinds.split()))
                self._differ(f"The column {column.name} {verb} its field.", None)

    def _set_null(self, column: Column, not_null: list[Clause]) -> str:
        _replace(column, column.having("NOT"), not_null)
        return self._alter(f"ALTER COLUMN {quoted(column.name)} {'SET' if not_null else 'DROP'} NOT NULL")

    # ---- indexes and constraints

    def _compare_rules(self, declared: Table, stored: Table) -> None:
        meta, wanted, present = self._model._meta, [*rules_of(declared)], [*rules_of(stored)]
        known = {folded(each.name) for each in (*meta.indexes, *meta.constraints)} | {each.name for each in wanted}
        for rule in [*present]:
            is_known = (rule.name and rule.name in known) or any(each.does_the_work_of(rule) for each in wanted)
            if not is_known and self._is_left_over(rule, declared):
                harm = "" if rule.kind == INDEX else ", and refuses rows that the model allows"
                self._differ(f"The {rule} is left over{harm}.", self._drop(rule))
                present.remove(rule)
        by_name = {each.name: each for each in present if each.name}
        for rule in wanted:
            if rule.name in by_name:
                if self._has_changed(by_name[rule.name], rule):
                    dropping = self._drop(by_name[rule.name])
                    adding = self._add(rule)
                    self._differ(f"The {rule} is not the one that the model declares.", dropping, dropping and adding)
            elif not any(each.does_the_work_of(rule) for each in present):
                harm = "" if rule.kind == INDEX else ", so rows may break it"
                self._differ(f"The {rule} is missing{harm}.", self._add(rule))

    def _is_left_over(self, rule: Rule, declared: Table) -> bool:
        """Return whether an undeclared rule was meant to go. It gets a note if nothing tells."""
        history = self._history()
        if rule.name in history.dropped:
            return True
        if rule.kind == INDEX or not rule.columns.issubset(declared.columns):
            return False
        if rule.name in history.created or history.has_written(rule):
            return False
        if not rule.name or BY_DJANGO.fullmatch(rule.source.sql):  # a field or unique_together has asked for it
            return True
        how = self._dropping(rule) or "RemoveConstraint, after AddConstraint as a state operation"
        self.notes.append(f"The model does not declare the {rule}. If the site does not need it: {how}")
        return False

    def _has_changed(self, stored: Rule, wanted: Rule) -> bool:
        """Return whether two rules of one name differ by more than the way in which an expression is written."""
        if stored.kind == wanted.kind and stored.does_the_work_of(wanted):
            return False
        if is_stub(stored.source.sql) or is_stub(wanted.source.sql):
            return False  # an index of a kind that SQLite lacks, which `raft status` looks after
        if stored.kind != wanted.kind or stored.columns != wanted.columns:
            return True
        if stored.columns & self._changed_columns:
            return True  # the SQL of ~Q(a=1), for one, depends on whether a may be NULL
        history = self._history()
        if stored.name in history.created:
            return not history.has_written(stored)
        # Another release, of Django or of this package, may have written the same in other words.
        self.notes.append(
            f"The {stored} is written `{stored.source.sql}`, and by the model `{wanted.source.sql}`. "
            "If these differ in meaning, remove and add it in a new migration."
        )
        return False

    def _dropping(self, rule: Rule) -> str | None:
        source = rule.source
        if isinstance(source, Part):
            return f"DROP INDEX IF EXISTS {quoted(source.name)}"
        return self._alter(f"DROP CONSTRAINT {quoted(source.name)}") if rule.kind == CHECK and source.name else None

    def _drop(self, rule: Rule) -> str | None:
        if isinstance(rule.source, Part):
            self._parts.remove(rule.source)
        else:
            self._beside(rule.source).remove(rule.source)
        return self._dropping(rule)

    def _add(self, rule: Rule) -> str | None:
        source = rule.source
        if isinstance(source, Clause) and rule.kind == UNIQUE:  # an index needs no rebuild
            name = source.name or self._editor._create_index_name(self._name, source.keys, "_uniq")
            sql = (
                f"CREATE UNIQUE INDEX {quoted(name)} ON {quoted(self._name)} ({', '.join(map(quoted, source.keys))})"
            )
            source = Part("index", name, folded(self._name), sql)
        if isinstance(source, Part):
            self._parts.append(source)
            return source.sql.replace(" INDEX ", " INDEX IF NOT EXISTS ", 1)  # a database for tests may have it
        self._beside(source).append(source)
        return self._alter(f"ADD {source.sql}") if rule.kind == CHECK and source.name else None

    def _beside(self, clause: Clause) -> list[Clause]:
        return self._constraints if clause.column is None else self._columns[clause.column].clauses


def _index_name(sql: str) -> str:
    *_, name, _on, _table = tokens(split(sql)[0])
    return name.name


def _replace(column: Column, old: list[Clause], new: list[Clause]) -> None:
    clauses = [*(each for each in column.clauses if each not in old), *new]
    column.clauses[:] = sorted(clauses, key=lambda each: each.kind != "COLUMN")


def _affinity(column: Column) -> object:
    """Return how a column stores values: https://sqlite.org/datatype3.html. INTEGER and NUMERIC do so alike."""
    kinds = {"numeric": "int", "text": "char clob text", "blob": "blob", "real": "real floa doub"}
    declared = column.type or "blob"
    return next((kind for kind, parts in kinds.items() if any(each in declared for each in parts.split())), "numeric")


def _collation(column: Column) -> object:
    return words_of(column.collation or "binary")


def _is_generated(column: Column) -> object:
    return any(each.is_computed for each in column.clauses)


def _default(column: Column) -> object:
    """Return a constant default, or None for no default. All expressions count as one, since their SQL varies."""
    for clause in column.having("DEFAULT"):
        words = [word for word in words_of(clause.sql)[1:] if word not in {"(", ")", "null"}] or ["null"]
        text = "".join(words)
        with suppress(ValueError):
            return str(float({"true": "1", "false": "0"}.get(text, text.strip("'"))))
        return text if len(words) == 1 and not text.startswith("current_") else "an expression"
    return None
