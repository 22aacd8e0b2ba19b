"""Collects what will not carry over, from the system checks and from the project's source."""

from __future__ import annotations

import ast
import inspect
import os
import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

from django.apps import apps
from django.core import checks
from django.db import DEFAULT_DB_ALIAS, connections

from ..backend.configuration.engines import ENGINE, is_ours
from ..backend.migrating.advice import OPTION
from ..backend.migrating.trial import temporary_databases
from ..backend.postgresql.collation.names import meaning_of
from ..backend.postgresql.table import CONTRIB, Mark
from ..core.common.interruptions import raise_if_interruption
from .assessing import comparisons, raw_sql, sources
from .assessing.comparisons import Guards, Unused
from .assessing.dialect import Dialect, Verdict
from .checks.moving import left_behind
from .validation import check_alias

_SQL_SUFFIXES: Final = (".sql", ".psql", ".pgsql")
_SEQUENCES: Final = re.compile(r"(?i)\b(?:setval|nextval|currval|last_value|restart)\b")
"""The statements that ``backend/migrating/sequences.py`` translates."""
_OMITTED: Final = frozenset({"raftsqlite.W006", "raftsqlite.W064"})
"""The checks that are not reported: only the temporary databases cause them, or reading the source finds the same."""


class Finding(NamedTuple):
    """Something that will not carry over, and what to write instead. ``path`` is "" if the place is unknown."""

    path: str
    line: int
    what: str = ""
    advice: Sequence[str] = ()

    def __str__(self) -> str:
        place = f"{self.path}:{self.line}: " if self.path else ""
        return "\n    ".join([place + self.what, *self.advice])


class Assessment:
    """What will not carry over in the project, and in ``more`` files or folders.

    No database of the project is opened.

    - ``checks`` has the findings of the system checks.
    - ``comparisons`` has the comparisons of ENGINE or ``vendor`` whose result may change.
    - ``migrations`` has the refused statements of migrations, and ``sql`` all other SQL and expressions.
    - ``guarded`` has the SQL that such a comparison keeps from running.
    - ``unseen`` has what could not be read or checked.
    - ``left_out`` has the reason for each folder that was not searched.
    """

    def __init__(self, more: Iterable[Path] = ()) -> None:
        database = connections.settings[DEFAULT_DB_ALIAS]
        options = database["OPTIONS"]
        is_file = is_ours(database["ENGINE"]) or "sqlite" in database["ENGINE"]
        self.postgresql: bool = not is_file or options.get("compatibility") == "postgresql"
        paths, self.left_out = sources.find_files([*sources.project_folders(), *more], (".py", *_SQL_SUFFIXES))
        self.files = [Path(each) for each in paths if not each.lower().endswith(_SQL_SUFFIXES)]
        self.sql_files = [Path(each) for each in paths if each.lower().endswith(_SQL_SUFFIXES)]
        self.comparisons: list[Finding] = []
        self.sql: list[Finding] = []
        self.migrations: list[Finding] = []
        self.guarded: list[Finding] = []
        self.unseen: list[Finding] = []
        self._skipped = options.get(OPTION) or ()
        self._contents: dict[str, bytes] = {}
        """The source of each migration, by its name."""

        file = Path(database["NAME"]) if is_file else None
        messages = [*left_behind({DEFAULT_DB_ALIAS: file}, postgresql=self.postgresql)]
        if is_file:  # a SQLite alias keeps its options after the move, and the temporary database lacks them
            messages += check_alias(DEFAULT_DB_ALIAS, {**database, "ENGINE": ENGINE})
        with temporary_databases():
            messages += self._run_checks()
            self._read_files(connections[DEFAULT_DB_ALIAS])
        found = [_of_check(each) for each in reversed(messages) if _concerns_the_move(each)]
        # A model's fault is repeated for each alias.
        self.checks = [*{each._replace(what="") if each.path else each: each for each in found}.values()]

    def _run_checks(self) -> Iterator[checks.CheckMessage]:
        for check in checks.registry.registry.get_checks():
            try:
                yield from check(app_configs=None, databases=[DEFAULT_DB_ALIAS])
            except Exception as error:  # a module may query its tables when a check imports it
                raise_if_interruption(error, foreign=True)
                what = f"A system check failed on the empty temporary database: {type(error).__name__}: {error}"
                self.unseen.append(Finding("", 0, what))

    def _read_files(self, connection: Any) -> None:
        self._guards = Guards(sources.mentioning(self.files, comparisons.may_compare), postgresql=self.postgresql)
        with closing(Dialect(connection)) as dialect:
            for path in (*self.files, *self.sql_files):
                try:
                    if path.name.lower().endswith(_SQL_SUFFIXES):
                        self._read_script(path, dialect)
                        continue
                    source = sources.Source(path)
                    if sources.is_migration(path):
                        self._contents[_label(path)] = source.content
                    self.comparisons += self._comparisons(source)
                    self._read_sql(source, dialect)
                    self.sql += _expressions(source, connection) if self.postgresql else ()
                except sources.UNREADABLE as error:
                    line = getattr(error, "lineno", None) or 1
                    reason = getattr(error, "msg", None) or str(error) or type(error).__name__
                    self.unseen.append(Finding(sources.shown(path), line, f"the file cannot be read: {reason}"))

    def _comparisons(self, source: sources.Source) -> Iterator[Finding]:
        path = sources.shown(source.path)
        advice = [comparisons.advice(postgresql=self.postgresql)]
        found = list(comparisons.changed_comparisons(source, postgresql=self.postgresql))
        if sources.is_migration(source.path) and any(each.matches for each in found):
            return  # it has a branch for SQLite
        for each in found:
            what = f'{each.subject} will be "{comparisons.ANSWERS[each.subject]}" in `{ast.unparse(each.node)}`.'
            yield Finding(path, each.node.lineno, what, advice)
        for call, result in self._guards.changed_calls(source):
            yield Finding(path, call.lineno, f"`{ast.unparse(call)}` will be {result}.", advice)

    def _read_sql(self, source: sources.Source, dialect: Dialect) -> None:
        path = sources.shown(source.path)
        is_migration = sources.is_migration(source.path)
        seen = set()
        for sql in raw_sql.raw_sql(source, dialect.tables, postgresql=dialect.postgresql):
            verdicts = list(dialect.judge(sql, is_old=is_migration))
            unused = self._guards.unused(sql.node, source) if verdicts else None
            if unused is Unused.GUARDED:
                self.guarded.append(Finding(path, sql.node.lineno))
            for verdict in () if unused else verdicts:
                line = min(sql.node.lineno + verdict.lines, sql.node.end_lineno or 0)
                if (key := (line, *verdict.advice[:1])) in seen and sql.shape is raw_sql.Shape.FRAGMENT:
                    continue
                seen.add(key)
                self._record(path, line, verdict, [_label(source.path)] if is_migration else [])

    def _read_script(self, path: Path, dialect: Dialect) -> None:
        """Read a file of SQL. It belongs to the migrations that mention it, or have its name."""
        text = sources.read_sql(path)
        mention = re.compile(rb"""["'/]%b["']""" % re.escape(os.fsencode(path.name)))
        users = [name for name, code in self._contents.items() if name == _label(path) or mention.search(code)]
        sql = raw_sql.RawSql(ast.Constant(text), text, raw_sql.Shape.STATEMENTS)
        for verdict in dialect.judge(sql, is_old=bool(users)):
            self._record(sources.shown(path), verdict.lines + 1, verdict, users)

    def _record(self, path: str, line: int, verdict: Verdict, migrations: list[str]) -> None:
        """File a verdict on a statement that these migrations run."""
        if not verdict.advice:
            self.unseen.append(Finding(path, line, "this SQL is put together at run time"))
        elif not migrations:
            self.sql.append(Finding(path, line, verdict.what, verdict.advice))
        elif not _SEQUENCES.search(verdict.sql) and not set(migrations).issubset(self._skipped):
            self.migrations.append(Finding(path, line, verdict.what, verdict.advice))

    def unread_packages(self) -> list[str]:
        """Return the top-level packages of the apps of which no file was read."""
        folders = {folder for path in self.files for folder in path.parents}
        unread = (app for app in sources.other_apps() if Path(app.path).resolve() not in folders)
        return sorted({app.name.partition(".")[0] for app in unread})

    def ordered_by_text(self) -> Iterator[Finding]:
        """Yield the models among the files whose Meta.ordering has a text field."""
        files = {sources.shown(path) for path in self.files}
        for model in apps.get_models():
            fields = {
                each.name for each in model._meta.fields if each.get_internal_type() in {"CharField", "TextField"}
            }
            if any(str(each).lstrip("-") in fields for each in model._meta.ordering or ()):
                path, line = _place(model, "ordering")
                yield from [Finding(path, line)] * (path in files)


def _expressions(source: sources.Source, connection: Any) -> Iterator[Finding]:
    """Yield the expressions that work only on PostgreSQL, or have other SQL there."""
    path = sources.shown(source.path)
    for line, name in raw_sql.fallbacks(source):
        advice = 'Make it compute what PostgreSQL does. If it does, add the comment "# raftsqlite" to the line.'
        yield Finding(path, line, f"{name}.as_sqlite() will be called in production.", [advice])
    for node in source.nodes:
        if isinstance(node, ast.Call) and sources.last_name(node) == "Collate":
            for each in (*node.args[1:], *(each.value for each in node.keywords if each.arg == "collation")):
                if isinstance(each, ast.Constant) and not meaning_of(str(each.value), connection):
                    advice = 'Use "und-x-icu", or register it with OPTIONS["functions"]; see docs/functions.md.'
                    yield Finding(path, node.lineno, f"The collation {each.value!r} does not exist here.", [advice])
        elif isinstance(node, ast.ImportFrom) and str(node.module).startswith("django.contrib.postgres."):
            for name in _refused_expressions() & {each.name for each in node.names}:
                advice = "Compute the value in Python. docs/postgresql.md lists what is supported."
                yield Finding(path, node.lineno, f"django.contrib.postgres's {name} is not supported.", [advice])


def _refused_expressions() -> set[str]:
    return {name for name, row in CONTRIB.items() if row is not None and row.only is Mark.REFUSE}


def _label(migration: Path) -> str:
    """Return the name by which the option that skips SQL knows a migration's file."""
    owners = (app.label for app in apps.get_app_configs() if Path(app.path).resolve() == migration.parent.parent)
    return f"{next(owners, '')}.{migration.stem}"


def _concerns_the_move(message: checks.CheckMessage) -> bool:
    """Return whether a message would stop the site, or is about the database. The site has the others already."""
    is_ours = re.search(r"(?i)sqlite|postgres", f"{message.id} {message.msg}")
    return bool(is_ours or message.is_serious()) and not message.is_silenced() and message.id not in _OMITTED


def _of_check(message: checks.CheckMessage) -> Finding:
    """Return a message with the place of the first model or field that it names, or else of its object."""
    subject = getattr(message.obj, "model", message.obj)
    member = getattr(message.obj, "name", None)
    for label, name, part in re.findall(r"\b(\w+)\.([A-Z]\w*)(?:\.(\w+))?", str(message.msg))[:1]:
        with suppress(LookupError):
            subject = apps.get_model(label, name)
            member = part
    advice = message.hint or f'If the site can do without, add "{message.id}" to SILENCED_SYSTEM_CHECKS.'
    return Finding(*_place(subject, member), f"({message.id}) {message.msg}", (str(advice),))


def _place(subject: Any, member: str | None) -> tuple[str, int]:
    """Return the file of a class, and the line of its attribute or named part, or else its first."""
    with suppress(TypeError, *sources.UNREADABLE):
        lines, first = inspect.getsourcelines(subject)
        name = re.escape(str(member))
        pattern = re.compile(rf"""^\s*{name}\s*[:=]|name=["']{name}["']""")
        offset = next((number for number, line in enumerate(lines) if pattern.search(line)), 0)
        return sources.shown(Path(inspect.getfile(subject)).resolve()), first + offset
    return "", 0
