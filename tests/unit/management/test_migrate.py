"""The command `migrate` changes the database only while it holds the group's lock."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from importlib import import_module

import pytest
from django.apps import apps
from django.core.management import CommandError, call_command
from django.core.management.commands.migrate import Command as DjangoCommand
from django.db import OperationalError, connection, connections, transaction
from django.db.backends.sqlite3.schema import DatabaseSchemaEditor
from django.db.migrations import RunPython
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.recorder import MigrationRecorder
from django.db.models.signals import pre_migrate

from django_raftsqlite import reads
from django_raftsqlite.core import exceptions
from django_raftsqlite.core.node.process import ProcessNode
from django_raftsqlite.errors import LockLost, LockTimeout
from django_raftsqlite.locks import lock
from django_raftsqlite.management.commands import migrate
from django_raftsqlite.ops import migration_lock


@pytest.fixture(autouse=True)
def _as_in_production(database, monkeypatch):
    monkeypatch.setattr(migration_lock, "TEST", "no such setting")
    yield
    call_command("migrate", "ledger", verbosity=0)


def unapply(*arguments: str) -> None:
    call_command("migrate", "ledger", "0001", *arguments, verbosity=0)


def is_applied() -> bool:
    recorded = ("ledger", "0002_lists") in MigrationRecorder(connection).applied_migrations()
    assert recorded == ("ledger_entry" in connection.introspection.table_names())
    return recorded


def test_it_waits_for_the_lock_but_not_to_show_a_plan() -> None:
    with lock(migration_lock.LOCK):
        with pytest.raises(CommandError, match="raise --lock-wait"):
            unapply("--lock-wait", "0")
        unapply("--plan", "--lock-wait", "0")
    assert is_applied()


@pytest.mark.parametrize(
    "run",
    [
        lambda: call_command(DjangoCommand(), "ledger", "0001", verbosity=0),
        lambda: MigrationExecutor(connection).migrate([("ledger", "0001_initial")]),
    ],
    ids=["Django's command", "an executor"],
)
def test_the_lock_is_held_without_this_packages_command(run, monkeypatch, elsewhere) -> None:
    def try_lock() -> None:
        with pytest.raises(LockTimeout), lock(migration_lock.LOCK, wait=0):
            pass

    migration = import_module("ledger.migrations.0002_lists").Migration
    probe = RunPython(RunPython.noop, lambda *_: elsewhere(try_lock))
    with monkeypatch.context() as patched:
        patched.setattr(migration, "atomic", False)
        patched.setattr(migration, "operations", [*migration.operations, probe])
        run()
    assert not is_applied()


def test_an_executor_does_not_repeat_what_another_has_done_since_its_plan() -> None:
    for target, done in ("0001_initial", "reversed"), ("0002_lists", "applied"):
        late = MigrationExecutor(connection)
        MigrationExecutor(connection).migrate([("ledger", target)])
        with pytest.raises(OperationalError, match=f"ledger.0002_lists was {done} after this run had made its plan"):
            late.migrate([("ledger", target)])
    assert is_applied()


@pytest.mark.slow
def test_a_migration_and_its_record_are_committed_together(monkeypatch) -> None:
    """Django records a migration that has deferred SQL after its COMMIT, and likewise one that is reversed."""
    for method, target, applied in [("record_unapplied", "0001", True), ("record_applied", "0002", False)]:
        with monkeypatch.context() as patched, pytest.raises(ZeroDivisionError):
            patched.setattr(MigrationRecorder, method, lambda *_: 1 // 0)
            call_command("migrate", "ledger", target, verbosity=0)
        assert is_applied() == applied
        assert connection.cursor().execute("PRAGMA foreign_keys").fetchall() == [(1,)]
        unapply("--lock-wait", "0")


def test_nothing_is_committed_after_the_lock_was_lost() -> None:
    def take_away(sender, **_) -> None:
        if sender.label == "ledger":
            call_command("raft", "unlock", migration_lock.LOCK, "--yes", verbosity=0)

    pre_migrate.connect(take_away)
    try:
        with pytest.raises(LockLost):
            unapply()
    finally:
        pre_migrate.disconnect(take_away)
    assert is_applied()


def test_a_migration_that_is_not_atomic_stops_writing_when_the_lock_is_lost(monkeypatch) -> None:
    """Otherwise a process that was paused would carry on beside the one that took over."""

    def lose_and_write(*_) -> None:
        with ThreadPoolExecutor(1) as pool:  # as another process does, on its own connection
            pool.submit(call_command, "raft", "unlock", migration_lock.LOCK, "--yes", verbosity=0).result()
        MigrationRecorder(connection).record_applied("ledger", "written without the lock")

    migration = import_module("ledger.migrations.0002_lists").Migration
    with monkeypatch.context() as patched, pytest.raises(LockLost):
        patched.setattr(migration, "atomic", False)
        patched.setattr(migration, "operations", [RunPython(RunPython.noop, lose_and_write)])
        unapply()
    assert ("ledger", "written without the lock") not in MigrationRecorder(connection).applied_migrations()
    assert is_applied()


@pytest.mark.slow
def test_it_waits_for_a_node_that_is_still_applying(monkeypatch) -> None:
    """The node may need longer than any timeout for another machine's migration, or for a copy of the database."""
    real, errors = ProcessNode.read_barrier, [exceptions.Unavailable("still applying", "too slow")] * 2

    def slow(node: ProcessNode, *, timeout: float) -> None:
        if errors:
            raise errors.pop()
        real(node, timeout=timeout)

    monkeypatch.setattr(ProcessNode, "read_barrier", slow)
    monkeypatch.setattr(migration_lock, "POLL_SECONDS", 0.0)
    unapply()
    assert not is_applied()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("failing", "level"), [("read_barrier", "local"), ("request_lock", "local"), ("read_barrier", "leader")]
)
def test_without_a_leader_it_can_only_find_that_there_is_nothing_to_do(monkeypatch, failing: str, level: str) -> None:
    def fail(*_arguments, **_keywords) -> None:
        raise exceptions.Unavailable("no quorum, says the test", "no quorum")

    with monkeypatch.context() as alone, reads(level):
        alone.setattr(ProcessNode, failing, fail)
        call_command("migrate", "ledger", verbosity=0)
        with pytest.raises(OperationalError, match=r"no quorum, says the test\. Run migrate again"):
            unapply()
    assert is_applied()


def test_what_a_migration_runs_after_its_commit_has_foreign_keys(monkeypatch) -> None:
    seen = []

    def register(*_arguments) -> None:
        transaction.on_commit(lambda: seen.extend(connection.cursor().execute("PRAGMA foreign_keys")))

    migration = import_module("ledger.migrations.0002_lists").Migration
    with monkeypatch.context() as patched:
        patched.setattr(migration, "operations", [*migration.operations, RunPython(RunPython.noop, register)])
        unapply()
    assert seen == [(1,)]


class Recording(DatabaseSchemaEditor):
    created: list[str] = []

    def create_model(self, model):
        self.created.append(model._meta.db_table)
        super().create_model(model)


@pytest.mark.setups("postgresql", "sqlite")
@pytest.mark.parametrize("chosen", [DatabaseSchemaEditor, Recording])
def test_it_works_with_a_schema_editor_that_the_project_chose(chosen, monkeypatch) -> None:
    ours = connection.SchemaEditorClass
    monkeypatch.setattr(connection, "SchemaEditorClass", chosen)
    monkeypatch.setattr(Recording, "created", [])
    unapply()
    assert not is_applied()
    call_command("migrate", "ledger", verbosity=0)
    assert is_applied() and isinstance(connection.schema_editor(), ours)
    assert ("ledger_entry" in Recording.created) == (chosen is Recording)


@pytest.mark.setups("postgresql", "sqlite")
def test_the_schema_editor_of_a_projects_own_backend_is_used() -> None:
    own = type("Own", (type(connections["default"]),), {"SchemaEditorClass": Recording})
    editor = own(connection.settings_dict).schema_editor()
    assert isinstance(editor, Recording) and isinstance(editor, connection.SchemaEditorClass)


def test_the_migrate_command_of_a_later_application_is_extended(tmp_path, monkeypatch) -> None:
    commands = tmp_path / "own_migrate" / "management" / "commands"
    commands.mkdir(parents=True)
    (commands / "migrate.py").write_text(
        "from django.core.management import BaseCommand\nclass Command(BaseCommand): pass"
    )
    monkeypatch.syspath_prepend(tmp_path)
    assert migrate._overridden_command() is DjangoCommand
    apps.set_installed_apps(["django_raftsqlite", "own_migrate"])
    try:
        assert migrate._overridden_command().__module__ == "own_migrate.management.commands.migrate"
    finally:
        apps.unset_installed_apps()
