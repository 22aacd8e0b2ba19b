"""Compares a stored table with the one that the schema editor would create for its model."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from django.db.backends.utils import strip_quotes

from ....core.sqlite.sql.create_table import Clause, ColumnClauses, clauses_of, columns_of, split
from ....core.sqlite.text import folded, quoted, tokens
from ...own_sql import MARK
from ..declarations import without_stale
from ..dropping import BY_DJANGO
from ..rebuild import rebuild_script
from ..stored import Part, Table, read_table
from ..stubs import is_stub
from .history import History
from .rules import CHECK, INDEX, PRIMARY, UNIQUE, Rule, rules_of, words_of

_SURVIVES = (
    "{0} COLLATE BINARY IS CASE typeof({0}) WHEN 'blob' THEN {0} "
    "WHEN 'text' THEN CAST(CAST({0} AS {1}) AS text) ELSE CAST(CAST({0} AS {1}) AS numeric) END"
)
"""The condition that a column's value can be converted to an affinity and back."""
_KEY_INDEX = "SELECT 1 FROM pragma_index_list(?) WHERE origin = 'pk'"  # a key without an index is the rowid
_CHILDREN = 'SELECT 1 FROM sqlite_schema AS t, pragma_foreign_key_list(t.name) WHERE "table" = ? COLLATE NOCASE'


class Comparison:
    """The comparison of one table with its model.

    - ``differences`` has a sentence for each difference, and ``statements`` the SQL that mends them.
    - ``notes`` has findings that may be intended, although no migration shows that.
    - ``warnings`` says what the statements give up.

    No statement drops a column or loses a value. A statement that drops a rule or converts values is given only if a
    skipped migration has caused the difference, and always with a warning.
    """

    def __init__(self, connection: Any, model: Any, history: Callable[[], History]) -> None:
        self.differences: list[str] = []
        self._statements: list[str] = []
        self.notes: list[str] = []
        self.warnings: list[str] = []
        self._model = model
        self._history = history
        self._fields = {folded(strip_quotes(each.column)): each for each in model._meta.local_concrete_fields}
        self._editor = editor = connection.schema_editor(collect_sql=True)
        self._name = name = strip_quotes(model._meta.db_table)
        stored = read_table(editor, name)
        if not stored.clauses and editor.look_up("SELECT 1 FROM sqlite_schema WHERE name = ? COLLATE NOCASE", name):
            return  # a view or a virtual table stands in for it
        sql, declared = self._declared()
        if not stored.clauses:
            self._differ("The table is missing.", sql, *(each.sql for each in declared.parts))
            return
        # These three attributes are updated with each mending statement, so that a final rebuild creates the mended
        # table.
        self._columns = columns_of(stored.clauses)
        self._constraints = [each for each in stored.clauses if each.column is None]
        self._parts = [each for each in stored.parts if not each.is_ours]
        self._needs_rebuild = False
        self._refuses_null_key = "WITHOUT" in stored.options.upper() or not editor.look_up(_KEY_INDEX, name)
        self._compare_columns(declared, stored)
        before = columns_of(stored.clauses)
        self._changed_columns = {name for name, column in self._columns.items() if column != before.get(name)}
        self._compare_rules(declared, self._as_mended(stored))
        if self._needs_rebuild:
            self._statements += rebuild_script(editor, self._as_mended(stored))

    @property
    def statements(self) -> list[str]:
        """The mending SQL. The PostgreSQL setup marks it as SQLite's, so that the reader leaves it unchanged."""
        mark = f"{MARK} " if self._editor.connection.compatibility == "postgresql" else ""
        return [mark + each for each in self._statements]

    def _declared(self) -> tuple[str, Table]:
        editor = self._editor
        model = self._model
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
        """Record a difference and the statements that mend it. None stands for a change that needs a rebuild."""
        self.differences.append(sentence)
        self._statements += filter(None, statements)
        if None in statements:
            self._needs_rebuild = True

    def _may_mend(self, sentence: str, cause: str | None, loss: str) -> bool:
        """Return whether a difference may be mended by SQL that gives something up, which ``loss`` describes.

        That is allowed only if ``cause`` is a skipped migration, and adds a warning. Otherwise the difference is
        recorded here, without SQL.
        """
        if cause not in self._history().skipped:
            self._differ(f"{sentence} No SQL is given, since no skipped migration is known to be the cause.")
            return False
        self.warnings.append(f"Because {cause} was skipped, this SQL {loss}.")
        return True

    def _cause(self, *columns: str, follows_key: bool = False) -> str | None:
        """Return the migration that meant to change one of these columns, or None.

        With ``follows_key``, a change of the field that a foreign key refers to counts as well.
        """
        causes = self._history().causes
        label = self._model._meta.label_lower
        for name in sorted(map(folded, columns)):
            field = self._fields.get(name)
            keys = [(label, folded(field.name))] if field else [(label, name), (label, name.removesuffix("_id"))]
            if follows_key and field and field.remote_field:
                keys.append((field.target_field.model._meta.label_lower, folded(field.target_field.name)))
            if cause := next(filter(None, map(causes.get, keys)), None):
                return cause
        return None

    def _alter(self, change: str) -> str:
        return f"ALTER TABLE {quoted(self._name)} {change}"

    # ---- columns

    def _compare_columns(self, declared: Table, stored: Table) -> None:
        for name, wanted in columns_of(declared.clauses).items():
            if name in self._columns:
                self._compare_column(self._columns[name], wanted)
            else:
                self._add_column(name, wanted)
        self._compare_key(declared, self._as_mended(stored))
        for name, column in self._columns.items():
            is_filled = column.having("DEFAULT", "GENERATED", "AS", "PRIMARY")
            if name not in declared.columns and column.having("NOT") and not is_filled:
                what = f"It has the NOT NULL column {column.name}, which the model lacks, so each insert fails."
                if self._may_mend(what, self._cause(name), f"allows NULL in {name}"):
                    self._differ(what, self._set_null(column, []))

    def _compare_key(self, declared: Table, stored: Table) -> None:
        (wanted,), old = ([each for each in table.clauses if each.kind == "PRIMARY"] for table in (declared, stored))
        keys = old[0].keys if old else []
        name = wanted.keys[0]
        table = quoted(self._name)
        column = self._columns[name]
        model_column = columns_of(declared.clauses)[name]
        is_automatic = "AUTOINCREMENT" in wanted.sql
        if sorted(keys) != sorted(wanted.keys):
            what = f"The primary key on ({', '.join(wanted.keys)}) is missing."
        elif is_automatic and self._editor.look_up(_KEY_INDEX, self._name) and not column.having("DEFAULT"):
            what = f"The key {name} gives new rows no id, since it is not `integer PRIMARY KEY`."
            keys = []
        else:
            return
        has_children = keys and self._editor.look_up(_CHILDREN, self._name)
        if has_children or _affinity(column) != _affinity(model_column) or "WITHOUT" in stored.options.upper():
            self._differ(f"{what} No SQL is given, since more than the key would have to change.")
        elif not keys or self._may_mend(what, self._cause(*keys, name), f"allows duplicates in ({', '.join(keys)})"):
            for each in old:
                self._beside(each).remove(each)
            self._beside(wanted).append(wanted)
            _replace(column, column.having("COLUMN", "NOT"), model_column.having("COLUMN", "NOT"))
            highest = f"SELECT ifnull(max(0 + {column.written}), 0) FROM {table}"
            numbering = f"UPDATE {table} SET {column.written} = _rowid_ + ({highest}) WHERE {column.written} IS NULL"
            self._differ(what, numbering if is_automatic else None, None)

    def _add_column(self, name: str, wanted: ColumnClauses) -> None:
        first = wanted.having("COLUMN", "COLLATE", "CHECK", "REFERENCES")  # ADD COLUMN takes these in any table
        self._columns[name] = column = ColumnClauses(first)
        statements: list[str | None] = [self._alter(f"ADD COLUMN {' '.join(each.sql for each in first)}")]
        if (value := self._value_for_old_rows(self._fields[name])) != "NULL":
            statements.append(f"UPDATE {quoted(self._name)} SET {wanted.written} = {value}")
        if wanted.having("NOT") and not wanted.having("PRIMARY"):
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

    def _compare_null(self, column: ColumnClauses, wanted: ColumnClauses) -> None:
        is_required = bool(wanted.having("NOT"))
        is_automatic = self._fields[folded(column.name)] is self._model._meta.auto_field
        is_exempt = is_automatic or _is_generated(column) or (column.having("PRIMARY") and self._refuses_null_key)
        if bool(column.having("NOT")) != is_required and not is_exempt:
            what = f"The column {column.name} {'allows' if is_required else 'refuses'} NULL, unlike its field."
            if is_required or self._may_mend(what, self._cause(column.name), f"allows NULL in {column.name}"):
                self._differ(what, self._set_null(column, wanted.having("NOT")))

    def _compare_column(self, column: ColumnClauses, wanted: ColumnClauses) -> None:
        self._compare_null(column, wanted)
        aspects = {
            "has another type than": (_affinity, "COLUMN"),
            "has another collation than": (_collation, "COLLATE"),
            "differs in being generated from": (_is_generated, "GENERATED AS"),
        }
        if _default(wanted) not in {None, "null"}:  # a column may have kept the default with which it was added
            aspects["lacks the db_default of"] = (_default, "DEFAULT")
        for verb, (read, kinds) in aspects.items():
            what = f"The column {column.name} {verb} its field."
            if read(column) != read(wanted) and (read is _default or self._may_convert(what, column, wanted)):
                _replace(column, column.having(*kinds.split()), wanted.having(*kinds.split()))
                self._differ(what, None)
        for key in column.having("PRIMARY") if column.type != "integer" else ():
            if "AUTOINCREMENT" in key.sql.upper():
                _replace(column, [key], [key._replace(sql="PRIMARY KEY")])

    def _may_convert(self, sentence: str, column: ColumnClauses, wanted: ColumnClauses) -> bool:
        """Return whether a column may be converted. The SQL checks the values again, since it runs later."""
        kept = _SURVIVES.format(column.written, _affinity(wanted)) if _affinity(column) != _affinity(wanted) else "1"
        if _is_generated(wanted) and not _is_generated(column):
            kept = f"{column.written} IS NULL"
        loss = f"converts {column.name}, whose values may then compare differently. It fails if it would lose a value"
        if self._editor.look_up(f"SELECT 1 FROM {quoted(self._name)} WHERE NOT ({kept}) LIMIT 1"):
            self._differ(f"{sentence} No SQL is given, since stored values would be lost.")
        elif self._may_mend(sentence, self._cause(column.name, follows_key=True), loss):
            self._statements.append(self._alter(f"ADD CHECK ({kept})"))  # until the rebuild
            return True
        return False

    def _set_null(self, column: ColumnClauses, not_null: list[Clause]) -> str:
        _replace(column, column.having("NOT"), not_null)
        return self._alter(f"ALTER COLUMN {quoted(column.name)} {'SET' if not_null else 'DROP'} NOT NULL")

    # ---- indexes and constraints

    def _compare_rules(self, declared: Table, stored: Table) -> None:
        wanted = [*rules_of(declared)]
        present = self._without_left_over([*rules_of(stored)], wanted, declared)
        self._compare_wanted_rules(wanted, present)

    def _without_left_over(self, present: list[Rule], wanted: list[Rule], declared: Table) -> list[Rule]:
        """Record the ``present`` rules that are left over, and return those that stay."""
        meta = self._model._meta
        known = {folded(each.name) for each in (*meta.indexes, *meta.constraints)} | {each.name for each in wanted}
        for rule in [*present]:
            is_known = (rule.name and rule.name in known) or any(each.does_the_work_of(rule) for each in wanted)
            if not is_known and rule.kind != PRIMARY and self._is_left_over(rule, declared):
                harm = "" if rule.kind == INDEX else ", and refuses rows that the model allows"
                if self._may_drop(what := f"The {rule} is left over{harm}.", rule):
                    self._differ(what, self._drop(rule))
                    present.remove(rule)
        return present

    def _compare_wanted_rules(self, wanted: list[Rule], present: list[Rule]) -> None:
        """Record each rule of the model that is missing, or that is stored in another form."""
        by_name = {each.name: each for each in present if each.name}
        for rule in wanted:
            if old := by_name.get(rule.name):
                what = f"The {rule} is not the one that the model declares."
                changed = self._changed_columns
                if self._has_changed(old, rule) and self._may_drop(what, old, self._cause(*old.columns & changed)):
                    dropping = self._drop(old)
                    adding = self._add(rule)
                    self._differ(what, dropping, dropping and adding)
            elif rule.kind != PRIMARY and not any(each.does_the_work_of(rule) for each in present):
                harm = "" if rule.kind == INDEX else ", so rows may break it"
                self._differ(f"The {rule} is missing{harm}.", self._add(rule))

    def _may_drop(self, sentence: str, rule: Rule, cause: str | None = None) -> bool:
        loss = "queries may get slower" if rule.kind == INDEX else "rows that it refuses may then be stored"
        return self._may_mend(sentence, cause or self._cause_of_rule(rule), f"drops the stored {rule}, so {loss}")

    def _cause_of_rule(self, rule: Rule) -> str | None:
        if isinstance(rule.source, Clause) and not rule.name:
            return self._cause(rule.source.column or "")
        together = self._cause("unique_together") if BY_DJANGO.fullmatch(rule.source.sql) else None
        return self._history().causes.get(rule.name, together)

    def _is_left_over(self, rule: Rule, declared: Table) -> bool:
        """Return whether a migration meant to drop a rule that the model lacks. Add a note if that is unclear."""
        history = self._history()
        if rule.name in history.dropped:
            return True
        if rule.kind == INDEX or not rule.columns.issubset(declared.columns):
            return False
        if rule.name in history.created or history.has_written(rule):
            return False
        if rule.name not in history.causes and self._cause_of_rule(rule):  # a field or unique_together had it
            return True
        self.notes.append(f"The model does not declare the {rule}, and no migration shows whether it is needed.")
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

    def _drop(self, rule: Rule) -> str | None:
        source = rule.source
        if isinstance(source, Part):
            self._parts.remove(source)
            return f"DROP INDEX IF EXISTS {quoted(source.name)}"
        self._beside(source).remove(source)
        return self._alter(f"DROP CONSTRAINT {quoted(source.name)}") if rule.kind == CHECK and source.name else None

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


def _replace(column: ColumnClauses, old: list[Clause], new: list[Clause]) -> None:
    clauses = [*(each for each in column.clauses if each not in old), *new]
    column.clauses[:] = sorted(clauses, key=lambda each: each.kind != "COLUMN")


def _affinity(column: ColumnClauses) -> object:
    """Return how a column stores values: https://sqlite.org/datatype3.html. INTEGER and NUMERIC do so alike."""
    kinds = {"numeric": "int", "text": "char clob text", "blob": "blob", "real": "real floa doub"}
    declared = column.type or "blob"
    return next((kind for kind, parts in kinds.items() if any(each in declared for each in parts.split())), "numeric")


def _collation(column: ColumnClauses) -> object:
    return words_of(column.collation or "binary")


def _is_generated(column: ColumnClauses) -> object:
    return any(each.is_computed for each in column.clauses)


def _default(column: ColumnClauses) -> object:
    """Return a constant default, or None for no default. All expressions count as one, since their SQL varies."""
    for clause in column.having("DEFAULT"):
        words = [word for word in words_of(clause.sql)[1:] if word not in {"(", ")", "null"}] or ["null"]
        text = "".join(words)
        with suppress(ValueError):
            return str(float({"true": "1", "false": "0"}.get(text, text.strip("'"))))
        return text if len(words) == 1 and not text.startswith("current_") else "an expression"
    return None
