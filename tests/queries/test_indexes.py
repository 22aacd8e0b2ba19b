"""A GinIndex makes searches read few rows, never changes an answer, and stays out of the writers' way."""

from __future__ import annotations

import os
import random
import sqlite3
import threading
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import apsw
import pytest
from django.contrib.postgres.fields import ArrayField
from django.contrib.postgres.indexes import GinIndex, OpClass
from django.contrib.postgres.search import SearchQuery, SearchVector
from django.db import connection, migrations, models, transaction
from django.db.models import Count, Exists, F, OuterRef, Q, Value
from django.db.models.expressions import RawSQL
from django.db.models.functions import Coalesce, Now
from django.test.utils import CaptureQueriesContext

from django_raftsqlite.backend.functions import unicode
from django_raftsqlite.backend.gateway import Gateway
from django_raftsqlite.backend.postgresql.inverted import (
    catalog,
    commands,
    keys,
    maintenance,
    narrowing,
    pending_list,
)
from django_raftsqlite.backend.postgresql.inverted.declarations import is_served
from django_raftsqlite.core.common.progress import Progress
from django_raftsqlite.core.common.protocols import NEWEST, OLDEST
from django_raftsqlite.core.exceptions import TransactionConflict
from django_raftsqlite.core.sqlite.service_tables import INVERTED
from django_raftsqlite.http.dumps import dump
from django_raftsqlite.ops.backups.restoring import from_file
from tests.process.cluster import wait_until
from tests.support.deadlines import scaled
from tests.support.seeds import SOAK, choose_seed
from tests.support.sites import Site

from .checked_projects import SWITCH, site
from .databases import as_default, node_that_speaks
from .indexed import SMALL, History, compare, create, document_model, model_with, run
from .members import three_members
from .posts import build, created, migrate, node, post_model, posts, tagged, uses_index

__all__ = ["node", "posts"]

STEPS = int(os.environ.get("RAFTSQLITE_STEPS", "3000" if SOAK else "50"))


# ---- answers


def run_history(primary_key: Any, folder: Path, monkeypatch: pytest.MonkeyPatch, steps: int = STEPS) -> History:
    for limit in SMALL:
        monkeypatch.setattr(*limit)
    history = History(choose_seed(), document_model(primary_key(primary_key=True)), folder)
    create(history)
    build()
    for step in range(steps):
        history.step()
        if step % 20 == 10:  # so that even a short history restores a backup
            history.restore()
    return history


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("key", [models.IntegerField, models.TextField])
def test_an_index_never_changes_an_answer(node: Gateway, key: Any, tmp_path: Path, monkeypatch: Any) -> None:
    history, paths = (
        run_history(key, tmp_path, monkeypatch),
        {"transact", "migrated", "restored", "given up", "rebuilding"},
    )
    seen = history.seen
    for _ in range(5 * STEPS):  # a short history may have missed a rare path
        if not paths <= set(+seen):
            history.step()
    assert min(seen["narrowed"], seen["found"]) > STEPS
    assert set(+seen) >= paths


MUTATIONS = {
    "pending rows are not searched": (narrowing, "PENDING", f"(SELECT * FROM {catalog.PENDING} WHERE 0)"),
    "stamps are not compared": (pending_list, "_SETTLE", pending_list._SETTLE.rpartition("\n")[0]),
}


@pytest.mark.parametrize("mutation", MUTATIONS)
def test_a_history_fails_if(node: Gateway, mutation: str, tmp_path: Path, monkeypatch: Any) -> None:
    monkeypatch.setattr(*MUTATIONS[mutation])
    with pytest.raises(AssertionError, match="changes the answer"):
        run_history(models.IntegerField, tmp_path, monkeypatch, 6 * STEPS)  # some seeds reach the race late


@pytest.mark.timeout(1800)
def test_an_index_changes_no_answer_on_three_members_that_are_killed(tmp_path: Path) -> None:
    members, chance = three_members(tmp_path, ["django.contrib.postgres"]), random.Random(choose_seed())

    def start(member: Site) -> None:
        code = f"from tests.queries.indexed import *; run_member({chance.getrandbits(32)}, {str(tmp_path)!r})"
        member.start("shell", "-v0", "-c", code)

    def searches() -> list[int]:
        texts = [member.log() for member in members]
        for member, text in zip(members, texts, strict=True):
            assert member.started[-1].running, text[-5000:]
            assert "suspect" not in text and "not kept up" not in text, text[-5000:]
        return [text.count("narrowed") for text in texts]

    def await_searches() -> None:
        before = searches()
        wait_until("all members use indexes", lambda: min(map(int.__sub__, searches(), before)) >= 4, 90)

    with ExitStack() as stack:
        for member in members:
            start(stack.enter_context(member))
        for kill in range(STEPS // 25):
            await_searches()
            members[kill % 3].close()
            start(members[kill % 3])
        await_searches()


@pytest.mark.parametrize("between", ["another upkeep", "a restore"])
def test_a_stamp_that_recurs_settles_no_row(node: Gateway, posts: Any, between: str, tmp_path: Path) -> None:
    def disturb() -> None:
        if between == "a restore":
            restore(node, tmp_path / "backup")
        else:
            build()
        posts.filter(pk=1).update(tags=["newest"])

    node.copy_to(tmp_path / "backup")
    posts.filter(pk__lte=100).update(tags=["newer"])
    with pytest.raises(TransactionConflict):
        pending_list.Filer(node, 30, before_write=disturb).step(catalog.stored(run)[0].definition)
    assert tagged(posts, "newest") == [1]


@pytest.mark.parametrize("event", ["insert", "update"])
def test_an_index_that_has_lost_a_trigger_is_not_trusted_again(posts: Any, event: str) -> None:
    run(f"DROP TRIGGER {INVERTED}_{catalog.stored(run)[0].definition.id}_{event}")
    posts.create(tags=["new"])
    posts.filter(pk=1).update(tags=["new"])
    assert tagged(posts, "new") == [1, 2001]
    build()
    assert tagged(posts, "new") == [1, 2001]


def restore(node: Gateway, path: Path) -> None:
    with from_file(node.config, path) as ready:
        ready.restore()


@pytest.mark.parametrize("backup", ["no index", "an unbuilt index"])
def test_a_search_survives_a_restore_after_its_planning(node: Gateway, backup: str, tmp_path: Path) -> None:
    rows = created(model_with("Post", {"tags": ArrayField(models.TextField())}), ({"tags": [n]} for n in range(50)))
    node.copy_to(tmp_path / "no index")
    with connection.schema_editor() as editor:
        editor.add_index(rows.model, GinIndex(fields=["tags"], name="late"))
    node.copy_to(tmp_path / "an unbuilt index")
    build()

    def restoring(execute: Callable[..., Any], sql: str, *others: Any) -> Any:
        if catalog.ENTRIES in sql:
            restore(node, tmp_path / backup)
        return execute(sql, *others)

    with connection.execute_wrapper(restoring):
        assert tagged(rows, "7") == [8]
    assert not uses_index(rows.filter(tags__contains=["7"]))


def test_no_case_of_a_character_has_other_trigrams() -> None:
    for character in map(chr, {*unicode.lower_mapping(), *unicode.upper_mapping()}):
        own = keys.keys_of("trigrams", character)
        assert own == keys.keys_of("trigrams", unicode.lower(character))
        assert own == keys.keys_of("trigrams", unicode.upper(character))
        assert own == set(map(keys.folded, keys._split(character)))


def test_the_keys_change_only_with_their_version() -> None:
    assert catalog.KEYS_VERSION == "1"
    assert keys.keys_of("lexemes", "'a b':1 'it''s'") == {"a b", "it's"}
    assert keys.keys_of("trigrams", "é-1") == {"  É", " É ", "  1", " 1 "}
    assert sorted(keys.keys_of("members", '{"a":[1,{"b":null}]}')) == ["11840b8f", "22000d43", "cd920df0"]


def test_an_index_with_another_version_of_keys_is_built_anew(posts: Any) -> None:
    run(f"UPDATE {catalog.INDEXES} SET version = '0'")
    run(f"DELETE FROM {catalog.ENTRIES}")
    assert tagged(posts, "t7") == [7]
    build()
    assert run(f"SELECT pks FROM {catalog.ENTRIES} WHERE key = ?", *keys.keys_of("members", '"t7"')) == [("[7]",)]


def test_joins_subqueries_and_writes_use_an_index(node: Gateway) -> None:
    name = Coalesce("name", Value("nobody"), output_field=models.TextField())
    fields = {"id": models.UUIDField(primary_key=True, default=uuid.uuid4), "name": models.TextField()}
    indexes = (GinIndex(OpClass(each, "gin_trgm_ops"), name=f"i{n}") for n, each in enumerate([F("name"), name]))
    authors = created(model_with("Author", fields, *indexes), ({"name": f"<{n}>"} for n in range(200)))
    author = models.ForeignKey(authors.model, models.DO_NOTHING, null=True)
    books = created(model_with("Book", {"author": author}, apps=authors.model._meta.apps), [{}])
    found = authors.filter(name__contains="<17>")
    books.create(author=found.get())
    shown = books.alias(shown=Coalesce("author__name", Value("nobody"), output_field=models.TextField()))
    for query, expected in (
        (books.filter(author__name__contains="<17>"), [2]),
        (books.filter(Q(author__name__contains="<17>") | Q(pk=1)), [1, 2]),
        (books.filter(author__in=found), [2]),
        (books.filter(~Exists(authors.filter(name__trigram_strict_word_similar="17", pk=OuterRef("author")))), [1]),
        (shown.filter(shown__contains="nobody"), [1]),
    ):
        assert uses_index(query)
        assert sorted(book.pk for book in query) == expected
    assert INVERTED not in str(found.query)
    assert uses_index(lambda: found.annotate(n=Count("name")).distinct().count())
    with transaction.atomic():
        assert uses_index(found.select_for_update())
        assert books.filter(author__in=found.select_for_update()).count() == 1
    assert uses_index(lambda: found.update(name="<17> again"))
    assert found.get().name == "<17> again"


def test_a_column_in_the_condition_of_an_indexed_expression_is_watched(posts: Any) -> None:
    chosen = models.Case(models.When(author=-1, then="tags"))
    with connection.schema_editor() as editor:
        editor.add_index(posts.model, GinIndex(chosen, name="chosen"))
    build()
    posts.filter(pk=7).update(author=-1)
    found = posts.alias(chosen=chosen).filter(chosen__contains=["t7"])
    assert uses_index(found)
    assert found.get().pk == 7


def test_a_value_that_cannot_be_read_is_always_a_candidate(node: Gateway) -> None:
    index = GinIndex(fields=["name"], opclasses=["gin_trgm_ops"], name="one")
    rows = created(model_with("Row", {"name": models.TextField()}, index))
    rows.bulk_create(rows.model(name=n) for n in range(200))
    run("UPDATE indexed_row SET name = 'needle' || CAST(x'ff' AS TEXT) WHERE id = 77 /* sqlite */")
    build()
    assert uses_index(rows.filter(name__contains="needle").count)
    assert compare(rows, Q(name__contains="needle")) == [77]


# ---- plans


def test_each_kind_of_search_reads_only_its_candidates(node: Gateway) -> None:
    def values(n: int) -> dict[str, Any]:
        word = "needle" if n == 7 else f"hay{n}"
        return {"title": f"a {word}", "tags": [word, "x"], "data": {word: {"n": n}}, "vector": word}

    rows = created(document_model(models.AutoField(primary_key=True)), map(values, range(1, 1001)))
    query = SearchQuery("need:* & !hay", search_type="raw", config="english")
    lookups = {
        **dict.fromkeys(("vector", "made", "title__search", "computed"), query),
        **dict.fromkeys(("tags__overlap", "data__has_keys", "data__has_any_keys"), ("needle",)),
        **dict.fromkeys(("title__contains", "title__icontains", "data__has_key"), "needle"),
        **{f"title__trigram_{kind}similar": "needles" for kind in ("", "word_", "strict_word_")},
        "tags__contains": ["x", "needle"],
        "data__contains": {"needle": {"n": 7.0}},
    }
    for lookup in lookups.items():
        with CaptureQueriesContext(connection) as queries:
            assert rows.alias(computed=SearchVector("title", config="english")).get(Q(lookup)).pk == 7
        with node.reading() as reader, ExitStack() as stack:
            stack.callback(reader.set_progress_handler, None, id=node)
            reader.set_progress_handler(lambda: True, 1500, id=node)  # a scan takes several steps for each row
            assert reader.execute(queries[0]["sql"]).fetchall(), lookup


def test_an_index_is_skipped_where_it_would_slow_a_query(posts: Any) -> None:
    eighth = posts.filter(tags__contains=["m1"])
    assert uses_index(eighth)
    assert uses_index(eighth.filter(author__gt=5))
    for query in (eighth.filter(pk=9), eighth.filter(author=5), posts.filter(tags__contains=["all"])):
        assert not uses_index(query)
    assert uses_index(eighth.alias(rest=F("author") % 100).filter(rest=5))
    assert not uses_index(eighth.filter(author__in=posts.filter(pk=50).values("author")))
    assert not uses_index(posts.filter(tags__contains=[]))
    assert not uses_index(posts.exclude(tags__contains=["t1"]))


def test_only_immutable_terms_of_a_simple_primary_key_are_served(node: Gateway) -> None:
    model = post_model()
    assert is_served(model, GinIndex(fields=["author", "tags"], name="one"), connection)
    own = models.Func("tags", function="array_to_string", output_field=models.TextField())
    assert not is_served(model, GinIndex(OpClass(own, "gin_trgm_ops"), name="one"), connection)
    raw = Coalesce("tags", RawSQL('"author"', ()), output_field=ArrayField(models.TextField()))
    assert not is_served(model, GinIndex(raw, name="one"), connection)
    composite = post_model(pk=models.CompositePrimaryKey("author", "n"), n=models.IntegerField())
    assert not is_served(composite, composite._meta.indexes[0], connection)


# ---- writers


def test_a_write_needs_no_dry_run(posts: Any) -> None:
    driver = connection.connection
    assert driver.batchable_statement("UPDATE indexed_post SET tags = '[]' WHERE id = 1", (), driver.schema())


@pytest.mark.parametrize("count", [150, 1500])
def test_a_transaction_and_the_maintenance_neither_wait_nor_conflict(node: Gateway, posts: Any, count: int) -> None:
    def elsewhere(other: Any) -> None:
        with as_default(other), closing(other):
            build()
            if count < 1000:  # otherwise the table is locked
                posts.create(tags=["old"], author=-1)

    posts.filter(pk__lte=count).update(tags=["old"], author=-1)
    other = connection.copy()
    other.inc_thread_sharing()
    with ThreadPoolExecutor() as pool, transaction.atomic():
        posts.filter(author=-1).update(tags=["new"])
        pool.submit(elsewhere, other).result(scaled(30))
        assert len(tagged(posts, "new")) == count
    assert len(tagged(posts, "new")) == count


# ---- migrations and copies


def test_migrations_stay_in_place_and_keep_the_entries(posts: Any) -> None:
    (before,) = catalog.stored(run)
    added = migrations.AddField("Post", "draft", models.BooleanField(default=False))
    migrate(posts.model, added, migrations.RenameIndex("Post", "renamed", "by_tag"))
    (after,) = catalog.stored(run)
    assert (after.name, after.serving, after.pending(run)) == ("renamed", before.serving, 0)


@pytest.mark.parametrize(
    ("operation", "serves"),
    [
        (migrations.AddField("Post", "added", models.DateTimeField(db_default=Now())), True),
        (migrations.AlterField("Post", "tags", ArrayField(models.TextField(), unique=True)), True),
        (
            migrations.RunSQL(
                [f"ALTER TABLE indexed_post {each}" for each in ("ADD x", "ADD y CHECK (x)", "DROP x")]
            ),
            True,
        ),
        (migrations.AlterField("Post", "id", models.TextField(primary_key=True)), False),
    ],
)
def test_a_gin_index_serves_after_a_rebuild_unless_its_values_changed(
    posts: Any, operation: Any, serves: bool
) -> None:
    posts.filter(id=5).update(tags=["before"])
    with CaptureQueriesContext(connection) as queries:
        rows = migrate(posts.model, operation)
    assert any("new__" in each["sql"] for each in queries)
    rows.filter(id=6).update(tags=["after"])
    assert [len(tagged(rows, tag)) for tag in ("before", "after", "t7", "t5")] == [1, 1, 1, 0]
    assert uses_index(rows.filter(tags__contains=["t7"])) == serves


def test_an_index_follows_its_table_and_column(posts: Any) -> None:
    column = migrations.AlterField("Post", "tags", ArrayField(models.TextField(), db_column="it's"))
    rows = migrate(posts.model, column, migrations.AlterModelTable("Post", "Moved here"))
    build()
    assert uses_index(rows.filter(tags__contains=["t7"]))
    assert tagged(rows, "t7") == [7]


@pytest.mark.parametrize(
    "operations",
    [
        [migrations.RemoveIndex("Post", "by_tag"), migrations.RemoveField("Post", "tags")],
        [migrations.RunSQL("ALTER TABLE indexed_post DROP tags;")],
    ],
)
def test_an_index_goes_with_its_column(posts: Any, operations: list[Any]) -> None:
    migrate(posts.model, *operations)
    build()
    assert not run("SELECT 1 FROM sqlite_schema WHERE type = 'trigger'")
    assert not any(run(f"SELECT 1 FROM {table}") for table in catalog.TABLES)


def test_a_rebuild_fills_an_index_that_an_earlier_release_left_empty(posts: Any) -> None:
    old = migrations.RunSQL("DROP INDEX by_tag; CREATE INDEX by_tag ON indexed_post ((0)) WHERE 0")
    rebuild = migrations.AddField("Post", "code", models.IntegerField(unique=True, null=True))
    migrate(posts.model, old, rebuild, migrations.RenameIndex("Post", "renamed", "by_tag"))
    build()
    assert [(index.name, bool(index.serving)) for index in catalog.stored(run)] == [("renamed", True)]


def test_an_index_is_built_under_an_old_protocol_and_serves_after_the_upgrade(tmp_path: Path) -> None:
    with node_that_speaks(OLDEST, tmp_path):
        rows = created(post_model(), ({"tags": [n]} for n in range(max(commands.FEW_PENDING, 50))))
    with node_that_speaks(NEWEST, tmp_path):
        assert uses_index(rows.filter(tags__contains=["7"]))


def test_a_dump_has_neither_the_tables_nor_the_triggers(node: Gateway, posts: Any) -> None:
    assert INVERTED not in str(connection.introspection.table_names())
    with node.reading() as reader:
        scripts = "".join(dump(reader)), "\n".join(connection.connection.iterdump())
    for script in scripts:
        assert INVERTED not in script
        with closing(apsw.Connection(":memory:")) as plain:
            plain.execute(f"{script}; UPDATE indexed_post SET tags = '[]'").fetchall()


def test_the_commands_build_name_and_remove_indexes(tmp_path: Path) -> None:
    project = site(tmp_path, NOTES)
    old = 'DATABASES["old"] = {**DATABASES["default"], "NAME": "old.sqlite3"}'
    project.use("on", SWITCH, old, 'MIGRATION_MODULES = {"shop": None}')
    said = project.shell(COMMANDS).split("====")
    assert "building the index words: 50 rows" in said[0]
    assert "The index parts is not built" in said[1] and "building" not in said[1]
    assert "building the index parts" in said[2] and "not built" not in said[2]
    project.use("off", 'MIGRATION_MODULES = {"shop": None}')
    project.shell(f"{MANAGE}manage('raft compatibility'); manage('raft backup plain.sqlite3')")
    with closing(sqlite3.connect(tmp_path / "plain.sqlite3")) as plain:
        assert plain.execute("UPDATE shop_note SET text = 'plain'").rowcount == 50
        assert INVERTED not in "".join(plain.iterdump())


NOTES = """
from django.contrib.postgres.search import SearchVector
class Note(models.Model):
    text = models.TextField()
    class Meta:
        indexes = [
            indexes.GinIndex(SearchVector("text", config="english"), name="words"),
            indexes.GinIndex(indexes.OpClass("text", "gin_trgm_ops"), name="parts", fastupdate=False),
        ]
"""
MANAGE = "from django.core.management import call_command; manage = lambda line: call_command(*line.split())\n"
COMMANDS = f"""{MANAGE}
from django.db import connection as db
manage("migrate --run-syncdb"), manage("migrate --run-syncdb --database old")
Note.objects.using("old").bulk_create(Note(text=f"word{{n}}") for n in range(50))
manage("raft copy --from old --to default --yes")
found = Note.objects.filter(text__search="word7")
assert found.get() and "{INVERTED}" in found.explain()
assert db.connection.batchable_statement("UPDATE shop_note SET text = ''", (), db.connection.schema())
print("====")
db.cursor().execute("DROP INDEX parts").execute("CREATE INDEX parts ON shop_note ((0)) WHERE 0")
manage("migrate"), manage("raft status")
print("====")
manage("raft compatibility"), manage("raft status")
"""


# ---- maintenance


def test_a_build_continues_where_it_was_stopped(node: Gateway, posts: Any, monkeypatch: Any) -> None:
    monkeypatch.setattr(pending_list, "BATCH_ROWS", 1500)
    monkeypatch.setattr(commands, "FAR_BEHIND", 1500)
    monkeypatch.setattr(commands, "apps", posts.model._meta.apps)
    monkeypatch.setattr(commands.apps, "get_models", lambda: [posts.model])
    posts.update(tags=["new"])
    assert "by_tag is 2,000 rows behind" in next(commands.findings(connection))
    pending_list.Filer(node, 30).step(catalog.stored(run)[0].definition)
    assert "by_tag is not built" in next(commands.findings(connection))
    said: list[str] = []
    commands.finish_builds(connection, Progress(said.append))
    assert said == ["building the index by_tag: 500 rows"]
    assert not list(commands.findings(connection))


def test_under_endless_updates_an_index_stays_within_three_times_its_size(node: Gateway, posts: Any) -> None:
    def measure() -> None:
        sizes.extend(run("SELECT sum(pgsize) FROM dbstat WHERE name GLOB ?", f"{INVERTED}*")[0])

    sizes: list[int] = []
    filer, (index,) = pending_list.Filer(node, 30, before_write=measure), catalog.stored(run)
    measure()
    for turn in range(15):
        tags = "json_array(?1 || '-' || id, 'm' || (id % 8), 'all')"
        run(f"UPDATE indexed_post SET tags = {tags} WHERE id % 10 = ?1 % 10", turn)
        while filer.sweep() or filer.step(index.definition) is not None:
            pass
    assert max(sizes) <= 3 * sizes[0]


@pytest.mark.parametrize("cause", ["a write", "a search"])
def test_the_maintenance_begins_by_itself_and_ends_when_idle(posts: Any, cause: str, monkeypatch: Any) -> None:
    def is_running() -> bool:
        return any(thread.name == "raftsqlite-indexes" for thread in threading.enumerate())

    posts.filter(pk__lte=150).update(tags=["new"])
    assert not is_running()
    monkeypatch.setattr(maintenance, "in_tests", lambda: False)
    monkeypatch.setattr(maintenance, "DELAY_SECONDS", 0.01)
    posts.create(tags=[]) if cause == "a write" else tagged(posts, "new")
    wait_until("the thread has ended", lambda: not is_running(), 30)
    assert catalog.stored(run)[0].pending(run) == 0


def test_the_maintenance_does_not_queue_behind_a_long_transaction(
    node: Gateway, posts: Any, monkeypatch: Any
) -> None:
    monkeypatch.setattr(maintenance, "BRIEF_SECONDS", 0)
    monkeypatch.setattr(maintenance, "COUNT_SECONDS", 0)
    posts.filter(pk__lte=150).update(tags=["new"])
    with transaction.atomic():
        connection.connection.keep_turn()
        posts.create(tags=[])
        with pytest.raises(TransactionConflict, match="a long transaction"):
            maintenance.Maintenance(node)._work()


def test_no_write_of_the_maintenance_reads_a_whole_index(node: Gateway, posts: Any) -> None:
    assert "(number=? AND key<?)" in str(node.rows(f"EXPLAIN QUERY PLAN {pending_list._SWEEP}", (1,)))
    assert "(id=? AND pk=?)" in str(node.rows(f"EXPLAIN QUERY PLAN {pending_list._SETTLE}", (1, "[]")))
