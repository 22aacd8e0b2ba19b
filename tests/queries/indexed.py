"""Random histories of tables with GIN indexes, in which each search must find what a scan finds."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from django.apps.registry import Apps
from django.contrib.postgres.fields import ArrayField
from django.contrib.postgres.indexes import GinIndex, GistIndex, OpClass
from django.contrib.postgres.search import SearchQuery, SearchVector, SearchVectorField
from django.db import IntegrityError, OperationalError, connection, models, transaction
from django.db.models import Case, F, Q, Value, When
from django.db.models.functions import Upper

from django_raftsqlite.backend.gateway import Gateway
from django_raftsqlite.backend.postgresql.inverted import catalog, maintenance, narrowing, pending_list
from django_raftsqlite.core import exceptions
from django_raftsqlite.ops.backups.restoring import RestoreFailed, from_file

SMALL = [
    (pending_list, "FEW_PENDING", 2),
    (pending_list, "BATCH_ROWS", 25),
    (pending_list, "WRITE_BYTES", 2000),
    (pending_list, "WORN", 1.1),
    (narrowing, "SHARE", 100),
    (maintenance, "DELAY_SECONDS", 0.05),
]
"""Limits under which a table of a few dozen rows goes through all that a large one does."""

WORDS = ["cat", "cats", "catalog", "dog", "Dogs", "sun", "it's", "a", "12", "x_y", "100%", "😀", "日本語"]
WORDS += ["\u0131rmak", "İzmir", "straße", "STRASSE", "\u03a9mega", "\u2126mega", "\u017fun"]
SCALARS = [*WORDS[:4], "", 0, -0.0, 1, 1.0, "1", 2.5, 10**30, True, False, None]
NAMES = ["a", "b", "cat", "a.b", "0", ""]
RAW = [("data", '{"a":1,"a":2.5}'), ("data", '{ "b" : 1e0 }'), ("vector", "sun 'dog'"), ("title", b"catalog dog")]
"""Values that only raw SQL can store."""


def model_with(name: str, fields: dict[str, Any], *indexes: Any, apps: Apps | None = None) -> Any:
    meta = type("Meta", (), {"app_label": "indexed", "apps": apps or Apps(), "indexes": list(indexes)})
    return type(name, (models.Model,), {"__module__": __name__, "Meta": meta, **fields})


def document_model(primary_key: Any) -> Any:
    made = SearchVector("title", config="simple")
    fields = {
        "id": primary_key,
        "title": models.TextField(null=True, db_collation="nocase"),
        "tags": ArrayField(models.TextField(null=True), null=True),
        "data": models.JSONField(null=True),
        "vector": SearchVectorField(null=True),
        "made": models.GeneratedField(expression=made, output_field=SearchVectorField(), db_persist=True),
    }
    return model_with(
        "Document",
        fields,
        GinIndex(fields=["tags", "data"], name="containers", condition=Q(title="cat")),
        GinIndex(F("data__a"), name="nested"),
        GistIndex(fields=["vector"], name="stored"),
        GinIndex(fields=["made"], name="generated"),
        GinIndex(SearchVector("title", config="english"), name="computed"),
        GinIndex(OpClass(Upper("title"), "gin_trgm_ops"), name="trigrams"),
    )


def run(sql: str, *parameters: Any) -> list[Any]:
    return connection.schema_editor().look_up(sql, *parameters)


def compare(rows: Any, condition: Q) -> list[Any]:
    """Assert that a filter finds what a scan finds in the same statement, and return the primary keys."""
    scan = rows.alias(holds=Case(When(condition, then=1))).filter(holds=1).values_list("pk", Value("scan"))
    both = list(rows.filter(condition).values_list("pk", Value("index")).union(scan, all=True))
    found, expected = (sorted(pk for pk, by in both if by == way) for way in ("index", "scan"))
    assert found == expected, f"the index changes the answer to {condition}: {found} instead of {expected}"
    return found


class History:
    """Random steps on the default database. ``seen`` counts what has happened."""

    def __init__(self, seed: int, model: Any, folder: Path) -> None:
        self.random, self.model, self.rows = random.Random(seed), model, model.objects
        self.node, self.backup = Gateway.behind(connection), folder / f"backup-{seed}"
        self.seen = Counter[str]()
        self.recent: list[Any] = [0]
        self.rewritten = Q(tags__contains=["cat"])

    def step(self) -> None:
        steps = {self.write: 10, self.transact: 3, self.keep_up: 12, self.migrate: 1, self.restore: 1}
        (step,) = self.random.choices(list(steps), list(steps.values()))
        step()
        self.seen[step.__name__] += 1
        self.search()

    # ---- values

    def some(self, values: list[Any], most: int = 3) -> list[Any]:
        return self.random.choices(values, k=self.random.randint(0, most))

    def text(self) -> str:
        return self.random.choice(" -,").join([self.random.choice(WORDS), *self.some(WORDS, 2)])

    def json(self, depth: int = 2) -> Any:
        shape = self.random.choice("sloo") if depth else "s"
        if shape == "o":
            return {name: self.json(depth - 1) for name in self.some(NAMES, 2)}
        return [self.json(depth - 1) for _ in self.some(NAMES)] if shape == "l" else self.random.choice(SCALARS)

    def values(self) -> dict[str, Any]:
        vector = self.random.choice([SearchVector(Value(self.text()), config="simple"), "'it''s' 'a b':1A cat"])
        found = {"title": self.text(), "tags": self.some([*WORDS, None]), "data": self.json(), "vector": vector}
        return {name: None if self.random.random() < 0.1 else value for name, value in found.items()}

    def key(self) -> Any:
        key = self.random.choice([self.random.randint(-5, 60)] * 2 + [self.random.choice(self.recent)])
        self.recent = [key, *self.recent[:3]]
        return key

    def tsquery(self, depth: int = 2) -> str:
        if not depth or self.random.random() < 0.4:
            word = self.random.choice([*WORDS, "ca"]).replace("'", "''")
            return self.random.choice(["'{}'", "'{}'", "'{}':*", "'{}':A", "!'{}'"]).format(word)
        return f"({self.tsquery(depth - 1)} {self.random.choice(['&', '|', '|', '<->'])} {self.tsquery(depth - 1)})"

    def condition(self, depth: int = 2) -> Q:
        choice = self.random.choice
        if depth and self.random.random() < 0.3:
            one, other = self.condition(depth - 1), self.condition(depth - 1)
            return choice([one & other, one | other, one ^ other, ~one, one & ~other, one | Q(pk=3)])
        text = choice([str, str.upper, str.lower])(self.text())
        lookups = {
            choice(["vector", "made"]): SearchQuery(self.tsquery(), config="simple", search_type="raw"),
            "title__search": SearchQuery(self.tsquery(), config="english", search_type="raw"),
            choice(["tags__contains", "tags__overlap"]): self.some([*WORDS, None], 2),
            choice(["data__contains", "data__a__contains"]): self.json() or {},
            "data__has_key": choice(NAMES),
            choice(["data__has_keys", "data__has_any_keys"]): self.some(NAMES, 2),
            f"title__{choice(['contains', 'icontains', 'iendswith', 'istartswith'])}": text[choice([0, 1]) : 6],
            f"title__trigram_{choice(['', 'word_', 'strict_word_'])}similar": text[choice([0, 1]) :],
        }
        return Q(choice(list(lookups.items())))

    # ---- steps

    def search(self) -> None:
        def note(execute: Callable[..., Any], sql: str, *others: Any) -> Any:
            self.seen["narrowed"] += catalog.ENTRIES in sql
            return execute(sql, *others)

        with connection.execute_wrapper(note):
            for _ in range(3):
                self.seen["found"] += bool(compare(self.rows, self.condition()))
            compare(self.rows, self.rewritten)

    def write(self) -> None:
        rows, values, table = self.rows, self.values(), self.model._meta.db_table
        column, raw = self.random.choice(RAW)
        upsert = {"update_conflicts": True, "update_fields": list(values), "unique_fields": ["id"]}
        writes: list[Callable[[], object]] = [
            lambda: rows.bulk_create([self.model(self.key(), **values)], **upsert),
            lambda: rows.bulk_create([self.model(self.key(), **self.values()) for _ in "123"], ignore_conflicts=True),
            lambda: rows.filter(pk=self.key()).update(**values),
            lambda: rows.filter(self.condition()).update(**{column: values[column]}),
            lambda: rows.filter(pk=self.key()).update(title=Upper(F("title"))),
            lambda: rows.filter(pk=self.key()).update(id=self.key()),
            lambda: rows.filter(pk=self.key()).delete(),
            lambda: run(f"UPDATE OR IGNORE {table} SET {column} = ? WHERE id = ?", raw, self.key()),
            lambda: run(f"UPDATE OR REPLACE {table} SET RowId = ?2 WHERE id = ?1", self.key(), self.key()),
        ]
        with suppress(IntegrityError):
            write = self.random.choice(writes)
            transaction.atomic(write)() if connection.in_atomic_block else write()

    def transact(self) -> None:
        with transaction.atomic():
            for _ in range(2):
                self.write()
                self.search()
            transaction.set_rollback(self.random.random() < 0.5)

    def keep_up(self, *, disturbed: bool = True) -> None:
        """Take a step for each index. Between its snapshot and its writes, anything may happen."""

        def disturb() -> None:
            if disturbed and self.random.random() < 0.1:
                others = [self.migrate, self.restore, self.overtake, self.die]
                self.random.choice([self.rewrite] * 12 + others)()

        filer = pending_list.Filer(self.node, self.node.config.timeout, before_write=disturb)
        for index in catalog.stored(run):
            try:
                filer.step(index.definition, counts=True)
            except exceptions.TransactionConflict:
                self.seen["given up"] += 1
            self.seen["rebuilding"] += bool(index.serving and index.building)
        with suppress(exceptions.TransactionConflict):
            filer.sweep()

    def rewrite(self) -> None:
        """Give the rows written last, which are often pending, a new word that every index must find."""
        word = "".join(self.random.choices("bcdfgh", k=6))
        self.rewritten = Q(title__contains=word, title__search=word, tags__contains=[word], vector=word, made=word)
        self.rewritten &= Q(data__contains={"a": word}, data__a__contains=word)
        self.rows.filter(pk__in=self.recent).update(title=word, tags=[word], vector=word, data={"a": word})

    def overtake(self) -> None:
        self.keep_up(disturbed=False)
        self.rewrite()

    def die(self) -> None:
        raise exceptions.TransactionConflict

    def migrate(self) -> None:
        model, table = self.model, self.model._meta.db_table
        kind, index = self.random.randrange(4), self.random.choice(model._meta.indexes)
        with connection.schema_editor() as editor:
            if kind == 0:
                editor._remake_table(model)
            elif kind == 1:
                editor.remove_index(model, index)
                self.rewrite()
                editor.add_index(model, index)
            elif kind == 2:
                editor.alter_db_table(model, table, "away")
                editor.alter_db_table(model, "away", table)
            else:
                (name,) = self.random.choice(run("SELECT name FROM sqlite_schema WHERE type = 'trigger' ORDER BY 1"))
                editor.execute(f"DROP TRIGGER {name}")
            self.rewrite()
            self.search()
        self.seen["migrated"] += 1

    def restore(self) -> None:
        """Take a backup, or restore the one that was taken."""
        if not self.backup.exists():
            self.node.copy_to(self.backup)
            return
        with from_file(self.node.config, self.backup) as ready:
            ready.restore()
        self.backup.unlink()
        self.seen["restored"] += 1


def create(history: History) -> None:
    with connection.schema_editor() as editor:
        if not run("SELECT 1 FROM sqlite_schema WHERE name = ?", history.model._meta.db_table):
            editor.create_model(history.model)
            history.rows.bulk_create(history.model(key, **history.values()) for key in range(40))


def run_member(seed: int, folder: str) -> None:
    """Take steps beside the other members and the maintenance, and print whether each used an index."""
    for limit in SMALL:
        setattr(*limit)
    history = History(seed, document_model(models.IntegerField(primary_key=True)), Path(folder))
    while True:
        try:
            if not history.seen:
                create(history)
            history.step()
            print("narrowed" if history.seen.pop("narrowed", 0) else "scanned", flush=True)
        except (OperationalError, exceptions.OperationalError, RestoreFailed) as error:
            assert getattr(error.__cause__ or error, "sqlite_errorname", None) != "SQLITE_ERROR"
            print(repr(error), flush=True)
