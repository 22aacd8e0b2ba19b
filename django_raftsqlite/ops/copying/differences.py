"""Describes what a site loses when it moves from PostgreSQL, and refuses the fields that cannot work."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any

from django.db import connections

from ...backend.functions.search.configurations import DEFAULT, configuration
from ...backend.postgresql.containers import is_array
from ...backend.postgresql.expressions.types import column_field
from .codecs import is_compatible
from .engines import CopyFailed, Engine, Postgresql
from .plan import POSTGRESQL_NAME_LENGTH, Plan
from .tables import Table

SETTING = 'OPTIONS["compatibility"] = "postgresql"'
COLLATION = 'OPTIONS["collation"] = "en_US"'

_UNSUPPORTED = re.compile(r"(\w*range|hstore)(\[\d*])*")
_WITHOUT_SETTING = {
    "DecimalField": "Indexes and generated fields compute decimals as floats",
    "JSONField": "JSON is compared as text, so that a lookup misses an object whose keys have another order",
    "SearchVectorField": "Search vectors cannot be searched or updated",
}
_SCHEMA = "SELECT sql FROM sqlite_master WHERE tbl_name = ? AND sql IS NOT NULL"
_UNIQUE = """
SELECT i.name, c.name FROM pragma_index_list(?) i, pragma_index_info(i.name) c WHERE "unique" AND NOT partial
"""
_PARTS = """
SELECT kind, name FROM (
    SELECT tgrelid, 'triggers', tgname FROM pg_trigger WHERE NOT tgisinternal
    UNION ALL SELECT ev_class, 'rules', rulename FROM pg_rewrite WHERE rulename <> '_RETURN'
    UNION ALL SELECT polrelid, 'policies of row-level security', polname FROM pg_policy
) parts(owner, kind, name) WHERE owner = to_regclass(quote_ident(%s))
"""
_RULES = """
SELECT name, kind, ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = owner AND attnum = ANY(keys)), sql
FROM (
    SELECT conrelid, conname, contype::text, conkey, pg_get_constraintdef(oid) FROM pg_constraint
    UNION ALL SELECT indrelid, relname, 'unique', indkey::int2[], '' FROM pg_index JOIN pg_class ON oid = indexrelid
    WHERE indisunique AND NOT indisprimary
) rules(owner, name, kind, keys, sql)
WHERE owner = to_regclass(quote_ident(%s)) AND kind IN ('c', 'x', 'f', 'unique') ORDER BY 1
"""
"""A table's checks, exclusions, foreign keys and unique indexes, each with its columns."""
_COLLATED = """
SELECT attname FROM pg_attribute JOIN pg_type t ON t.oid = atttypid JOIN pg_collation c ON c.oid = attcollation
WHERE attrelid = to_regclass(quote_ident(%s)) AND (typname = 'citext' OR collname !~* '^(default|c|posix|c.utf-?8)$')
"""
_TEXT_ORDER = """
SELECT coalesce(d ->> 'datlocale', d ->> 'daticulocale', d ->> 'datcollate') FROM pg_database, to_jsonb(pg_database) d
WHERE datname = current_database() AND 'a' < 'B'
"""
"""The database's locale, unless it sorts by code points. The versions of PostgreSQL name its column differently."""

_PROBES = {"english": "added", "german": "haeuser", "dutch": "gelopen"}
"""Words whose stems have changed between releases of Snowball."""


def differences(plan: Plan) -> list[str]:
    """Return a note for each kind of thing that will not carry over from PostgreSQL. Raises CopyFailed."""
    source = plan.source
    target = connections[plan.target.alias]
    notes: list[str] = []
    if isinstance(source, Postgresql):
        _refuse_fields(plan, compatible=is_compatible(target))
        notes += _order_of_text(source, target)
        notes += _under_headings(each for old, new in plan.pairs for each in _lost_rules(old, new))
    if _answers_as_postgresql(plan.source) and not _answers_as_postgresql(plan.target):
        lines = [
            f"{target.alias} lacks {SETTING}, so some queries will silently give other answers:",
            "contains and startswith ignore case, only ASCII letters have a case, and NULL sorts first.",
            "Lengths and ranges are not enforced.",
            *_under_headings(each for old, _ in plan.pairs for each in _other_answers(old)),
        ]
        notes.append("\n  ".join(lines))
    return [*notes, *stale_vectors(plan)]


def _answers_as_postgresql(engine: Engine) -> bool:
    return isinstance(engine, Postgresql) or is_compatible(connections[engine.alias])


def _under_headings(names: Iterable[tuple[str, str]]) -> list[str]:
    """Return a line for each heading, with the names that have it."""
    found: dict[str, list[str]] = {}
    for heading, name in names:
        found.setdefault(heading, []).append(name)
    return [f"{heading}: {', '.join(each)}." for heading, each in found.items()]


def stale_vectors(plan: Plan) -> Iterator[str]:
    """Yield a note if the two sides of a copy search differently, and it has vectors that are not generated."""
    fields = [
        old.label(place)
        for old, new in plan.pairs
        for place, column in enumerate(old.columns)
        if old.engine.tables[old.name][column] == "tsvector" and (new.name, column) not in new.engine.generated
    ]
    for server in (plan.source, plan.target) if fields else ():
        if isinstance(server, Postgresql) and (reasons := " and ".join(_search_differences(server))):
            yield (
                f"Searches may miss copied rows, because {server.alias} has {reasons}. After the copy, compute these "
                f"vectors again, as in update(vector=SearchVector(...)): {', '.join(fields)}."
            )


def _search_differences(server: Postgresql) -> Iterator[str]:
    ((default,),) = server.run("SELECT get_current_ts_config()::text")
    if default != DEFAULT:
        yield f"the default search configuration {default}"
    for (name,) in server.run("SELECT cfgname FROM pg_ts_config WHERE cfgnamespace <> 'pg_catalog'::regnamespace"):
        yield f"its own search configuration {name}"
    with suppress(ImportError):  # a site without a stemmer searches for no stems
        for language, word in _PROBES.items():
            ((theirs,),) = server.run("SELECT strip(to_tsvector(%s::regconfig, %s))::text", language, word)
            if theirs.strip("'") not in configuration(language).lexemes(word):
                yield "another version of the stemmer"
                return


def _order_of_text(source: Postgresql, target: Any) -> Iterator[str]:
    """Compare the source's locale with the target's option, and name the line to add or remove."""
    locale = next((name for (name,) in source.run(_TEXT_ORDER)), None)
    has_option = bool(getattr(target, "collation", None))
    switch = f"and run: manage.py raft compatibility --database {target.alias}"
    if locale is None:
        if has_option:
            yield (
                f"{source.alias} sorts text by code points, and {target.alias} by the locale en_US. "
                f"To keep the order, remove {COLLATION}, {switch}"
            )
        return
    theirs = f"{source.alias} sorts text by the locale {locale}, and {target.alias} by"
    is_same = re.fullmatch(r"(?i)en_(US|GB)\.utf-?8", locale)
    if not has_option:
        lines = COLLATION if is_compatible(target) else f"{SETTING} and {COLLATION}"
        aim = "To keep the order" if is_same else "For the nearest order"
        yield f"{theirs} code points: B comes before a. {aim}, add {lines}, {switch}"
    elif not is_same:
        yield f"{theirs} en_US.UTF-8: punctuation and some letters may have another place."


def _refuse_fields(plan: Plan, *, compatible: bool) -> None:
    refused = []
    for old, _ in plan.pairs:
        for field in filter(None, old.fields):
            kind = field.db_type(connections[old.engine.alias]) or ""
            if _UNSUPPORTED.fullmatch(kind) or (kind.endswith("]") and not is_array(field)):
                refused.append(f"{field} has the type {kind}. Replace it with other fields, such as a JSONField.")
            elif kind.endswith("]") and not compatible:
                refused.append(f"{field} is an array, which needs {SETTING}.")
    if refused:
        raise CopyFailed("\n  ".join([f"these fields cannot work in {plan.target.alias}:", *refused]))


def _lost_rules(old: Table, new: Table) -> Iterator[tuple[str, str]]:
    """Yield the constraints, triggers, policies and collations that only the source has, each with a heading."""
    label = old.model._meta.label
    target = new.engine.alias
    for name in _lost_constraints(old, new):
        yield f"{target} does not enforce these constraints", f"{name} of {label}"
    kept = {name for (name,) in new.engine.run("SELECT name FROM sqlite_master WHERE type = 'trigger'")}
    for kind, name in old.engine.run(_PARTS, old.name):
        if name not in kept:
            yield f"{target} lacks these {kind}", f"{name} of {label}"
    for (column,) in old.engine.run(_COLLATED, old.name):
        if column in old.columns and not _keeps_collation(old.fields[old.columns.index(column)], target):
            yield "These fields lose PostgreSQL's way of comparing text", old.label(old.columns.index(column))


def _lost_constraints(old: Table, new: Table) -> Iterator[str]:
    """Yield the name of each constraint of the source that the target has neither by name nor by its columns."""
    schema = " ".join(sql for (sql,) in new.engine.run(_SCHEMA, new.name))
    unique: dict[str, set[str]] = {}
    for index, column in new.engine.run(_UNIQUE, new.name):
        unique.setdefault(index, set()).add(column)
    checked = [{each.column} for each in old.fields if each and each.db_check(connections[old.engine.alias])]
    keys = new.engine.run('SELECT "from", on_delete FROM pragma_foreign_key_list(?)', new.name)
    for name, kind, columns, sql in old.engine.run(_RULES, old.name):
        # Each backend has its own names for the constraints that belong to fields.
        alike = list(unique.values()) if kind == "unique" else checked if re.search(r"_check\d*$", name) else []
        if kind == "f":
            actions = re.findall("ON DELETE (CASCADE|SET NULL|SET DEFAULT)", sql)
            alike = [{column} for column, action in keys if actions in ([], [action])]
        spelled = re.escape(name) + (r"\b" if len(name) < POSTGRESQL_NAME_LENGTH else "")
        if set(columns) not in alike and not re.search(rf'(?:CONSTRAINT|UNIQUE INDEX) "?{spelled}', schema):
            yield name


def _keeps_collation(field: Any, alias: str) -> bool:
    from ...backend.postgresql.collation.names import meaning_of  # noqa: PLC0415 - other aliases need none of it

    name = getattr(field, "db_collation", None)
    return bool(name and is_compatible(connections[alias]) and meaning_of(name, connections[alias]))


def _other_answers(table: Table) -> Iterator[tuple[str, str]]:
    """Yield the fields whose queries differ without the setting, each with the difference."""
    for field in filter(None, table.fields):
        for kind in type(column_field(field)).__mro__:
            if kind.__name__ in _WITHOUT_SETTING:
                yield _WITHOUT_SETTING[kind.__name__], str(field)
    meta = table.model._meta
    if column_field(meta.pk).get_internal_type() == "UUIDField":
        for field in (each for each in meta.private_fields if hasattr(each, "object_id_field_name")):
            key = field.related_model._meta.get_field(field.object_id_field_name)
            if key.get_internal_type() != "UUIDField":
                yield "A filter across a generic relation finds nothing if it compares a UUID with text", str(field)
