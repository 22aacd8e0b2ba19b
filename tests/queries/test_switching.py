"""A site switches "compatibility" on and off for its existing database, as docs/postgresql.md says."""

from __future__ import annotations

import json
import random
import sqlite3
from contextlib import closing
from decimal import Decimal
from typing import Any

import pytest
from django.core.management import CommandError
from django.db import IntegrityError, OperationalError, connection, connections, transaction
from django.db.models import Deferrable, F, UniqueConstraint
from django.db.models.functions import Upper
from django.db.utils import ConnectionHandler

from django_raftsqlite import later
from django_raftsqlite.backend.postgresql import stored_values, switching
from django_raftsqlite.core.sqlite.service_tables import COMPANION
from tests.support.projects import block, command
from tests.support.seeds import SOAK, choose_seed

from .databases import as_default
from .switching import Club, once, site

__all__ = ["site"]


@once
def test_the_manuals_recipe_lists_the_amounts_that_changed(site: Club, monkeypatch: Any, capsys: Any) -> None:
    site.manage("migrate", "--run-syncdb")
    site.execute("INSERT INTO club_receipt (id, amount) VALUES (1, 0.665), (2, 0.675), (3, 5)")
    monkeypatch.chdir(site.folder)
    site.manage("raft", "backup", "backup.sqlite3")
    site.execute("UPDATE club_receipt SET amount = round(amount + 1e-9, 2)")  # as 0.5.0 rounded
    site.restart(on=True)
    site.step()
    site.manage("raft", "restore", "backup.sqlite3", "--into", "before.sqlite3")
    names = {"DATABASES": {"default": {}}, "Invoice": site.receipts.model}
    exec(block("upgrading.md", 'DATABASES["before"]'), names)
    with closing(ConnectionHandler(names["DATABASES"])["before"]) as before:
        monkeypatch.setattr(connections._connections, "before", before, raising=False)
        exec(block("upgrading.md", "amounts = ").replace('"tax"', '"amount"'), names)
    assert capsys.readouterr().out == "1 0.66 0.67\n"


def fill_without_the_setting(site: Club) -> None:
    site.manage("migrate", "--run-syncdb")
    site.members.create(name="Özil", card=1, balance=Decimal("0.10"), data={"b": 1.0, "a": "é"})
    site.members.create(name="özil", card=2, balance=Decimal(10))
    site.members.create(name="Xaver", card=2, seat=100)
    site.members.create(name="much too long")
    site.members.filter(id=1).update(balance=F("balance") + Decimal("0.20"))
    for _ in range(2):
        site.visits.create(member_id=1)
    site.execute(
        "UPDATE club_member SET joined = '2024-05-01 12:00:00.000' WHERE id = 1",
        "UPDATE club_member SET joined = '2024-05-01 12:00:00.120' WHERE id = 2",
        "CREATE INDEX by_hand ON club_member (seat)",
        "CREATE TRIGGER kept BEFORE DELETE ON club_member BEGIN SELECT 1; END",
    )


def mend(site: Club) -> None:
    site.members.filter(id=2).update(name="Ozan")
    site.members.filter(id=3).update(name="xaver", card=3)
    site.members.filter(id=4).update(name="short")
    site.visits.filter(id=2).delete()


def test_the_step_names_the_rows_that_are_in_the_way(site: Club) -> None:
    fill_without_the_setting(site)
    site.restart(on=True)
    with pytest.raises(CommandError) as refused:
        site.step()
    assert str(refused.value).splitlines()[1:-1] == [
        "club.Member.name, row 4: value too long for type character varying(8)",
        "club.Member, row 3: the constraint reserved does not hold",
        "club.Member, row 1 and 2: the constraint one_name does not hold",
        "club.Member, row 2 and 3: the constraint one_card does not hold",
        "club.Visit, row 1 and 2: the constraint one_visit does not hold",
    ]
    assert "raftsqlite.E050" in site.messages()
    site.restart(on=False)
    assert site.members.get(data={"b": 1.0, "a": "é"}).id == 1  # nothing has changed


@once
@pytest.mark.parametrize("on", [True, False])
def test_the_other_setups_settings_are_refused_until_the_step(site: Club, on: bool) -> None:
    site.restart(on=not on)
    site.manage("migrate", "--run-syncdb")
    site.restart(on=on)
    for query in (
        site.members.count,
        lambda: site.members.create(name="new"),
        lambda: site.execute("SELECT 1"),
        connection.ensure_connection,
        lambda: connection.cursor().executemany("DELETE FROM club_member WHERE id = %s", [[1]]),
        lambda: connection.cursor().executescript("DELETE FROM club_member;"),
        lambda: later.insert(site.members.model(name="queued")),
    ):
        with pytest.raises(OperationalError, match=r"run: manage\.py raft compatibility --database default"):
            query()
    site.manage("raft", "backup", site.folder / "backup.sqlite3")
    site.step()
    assert site.members.count() == 0
    site.manage("raft", "restore", site.folder / "backup.sqlite3", "--yes")
    with pytest.raises(OperationalError, match="raft compatibility"):  # on the same connection
        site.members.count()


@once
def test_an_interrupted_step_leaves_a_database_that_no_setup_uses(site: Club, monkeypatch: Any) -> None:
    site.manage("migrate", "--run-syncdb")
    site.members.create(name="old", data={"bb": 1, "a": 2})
    site.restart(on=True)
    with monkeypatch.context() as patched, pytest.raises(ZeroDivisionError):
        patched.setattr(switching.Table, "change", lambda *_: 1 // 0)
        site.step()
    for on in True, False:
        site.restart(on=on)
        with pytest.raises(OperationalError, match="has not finished"):
            site.members.count()
    site.step()
    assert site.members.get(data={"a": 2, "bb": 1}).name == "old"


@once
def test_a_first_table_from_raw_sql_gives_a_database_its_setup(site: Club) -> None:
    site.restart(on=True)
    site.execute("CREATE TABLE own (a)", "INSERT INTO own VALUES (1)", "SELECT * FROM own")
    site.restart(on=False)
    with pytest.raises(OperationalError, match='made for "postgresql"'):
        site.execute("SELECT * FROM own")


@once
@pytest.mark.parametrize("rows", [1, 1000])
def test_a_read_that_is_refused_for_its_setup_leaves_no_rows_in_its_cursor(site: Club, rows: int) -> None:
    site.restart(on=True)
    site.execute("CREATE TABLE own (a)", f"INSERT INTO own VALUES {', '.join(['(1)'] * rows)}")
    site.restart(on=False)
    with connection.cursor() as cursor:
        with pytest.raises(OperationalError, match='made for "postgresql"'):
            cursor.execute("SELECT * FROM own")
        assert cursor.fetchall() == []


def test_after_the_step_old_rows_are_found_and_all_constraints_hold(site: Club) -> None:
    fill_without_the_setting(site)
    mend(site)
    site.restart(on=True)
    said = site.step().splitlines()
    assert said[-1].startswith("done") and "club.Member.quarter, row 2: the generated value has changed" in said
    assert site.step().startswith("done")
    assert "raftsqlite.E050" not in site.messages()
    assert [site.members.filter(**row).count() for row in site.members.values()] == [1] * 4
    assert site.members.get(balance=Decimal("0.30"), data={"a": "é", "b": 1}).id == 1
    assert site.members.get(quarter=Decimal("2.50")).id == 2
    assert "INDEX loud" in site.visits.alias(up=Upper("note")).filter(up="É").explain()
    for row in {"name": "ÖZIL"}, {"name": "a", "card": 1}, {"name": "Xb", "seat": 100}:
        with pytest.raises(IntegrityError):
            site.members.create(**row)
    with pytest.raises(IntegrityError):
        site.visits.create(member_id=1)


def test_after_switching_off_plain_sqlite_can_write_to_a_backup(site: Club, monkeypatch: pytest.MonkeyPatch) -> None:
    fill_without_the_setting(site)
    mend(site)
    site.restart(on=True)
    site.step()
    named = site.manage("raft", "backup", site.folder / "on.sqlite3")
    assert all(part in named for part in ("the index one_name", "the index loud", "the column club_member.quarter"))
    site.restart(on=False)
    assert "raftsqlite.E050" in site.messages()
    assert "club_visit: drop the index one_visit" in site.manage(*command("moving.md", "compatibility"))
    assert "raftsqlite.E050" not in site.messages()
    monkeypatch.chdir(site.folder)
    for step in "backup", "--into":
        assert "Plain SQLite" not in site.manage(*command("moving.md", step))
    databases: dict[str, Any] = {}
    exec(block("moving.md", "plain.sqlite3"), {"DATABASES": databases, "BASE_DIR": str(site.folder)})
    with closing(ConnectionHandler(databases)["default"]) as plain, as_default(plain):
        site.visits.create(member=site.members.create(name="new"), note="new")
        assert site.members.get(data={"a": "é", "b": 1.0}).id == 1
        assert {"by_hand", "kept"} <= {name for (name,) in plain.cursor().execute("SELECT name FROM sqlite_master")}


@once
def test_each_step_of_moving_out_names_an_index_that_plain_sqlite_cannot_keep(site: Club) -> None:
    site.manage("migrate", "--run-syncdb")
    site.execute("CREATE INDEX by_domain ON club_member (split_part(name, '@', 2))")
    file = site.folder / "backup"
    for words in ["compatibility"], ["backup", file], ["restore", file, "--into", site.folder / "past"]:
        said = site.manage("raft", *words)
        assert "cannot write to: club_member\n  It lacks the function split_part, for the index by_domain" in said


@once
def test_other_tools_read_a_backup_and_fully_use_its_restored_file(site: Club) -> None:
    """As the table in docs/backup.md says, for an index of the option "collation"."""
    site.execute("CREATE TABLE t (a)", f"CREATE INDEX {COMPANION}_a ON t (pg2_en_us(a))", "INSERT INTO t SELECT 'x'")
    assert "cannot write to: t" in site.manage("raft", "backup", site.folder / "a")
    assert "Plain SQLite" not in site.manage("raft", "restore", site.folder / "a", "--into", site.folder / "b")
    with closing(sqlite3.connect(site.folder / "a")) as backup, closing(sqlite3.connect(site.folder / "b")) as plain:
        assert backup.execute("SELECT * FROM t, pragma_quick_check").fetchall() == [("x", "ok")]
        for sql in ("PRAGMA integrity_check", "VACUUM", "UPDATE t SET a = 'y'"):
            plain.execute(sql).fetchall()
            with pytest.raises(sqlite3.OperationalError, match="pg2_en_us"):
                backup.execute(sql)


@once
def test_the_printed_alias_reads_a_file_that_plain_sqlite_cannot(site: Club) -> None:
    site.restart(on=True)
    site.manage("migrate", "--run-syncdb")
    site.execute("CREATE TABLE host (address COLLATE pg1_inet UNIQUE)", "INSERT INTO host VALUES ('::1')")
    assert 'remove "compatibility" and "collation"' in site.manage("raft", "backup", site.folder / "backup")
    said = site.manage("raft", "restore", site.folder / "backup", "--into", site.folder / "past")
    assert "cannot run all queries on: " in said
    databases: dict[str, Any] = {"default": {}}
    exec(said[said.index("DATABASES[") :].splitlines()[0], {"DATABASES": databases})
    with closing(ConnectionHandler(databases)["past"]) as past:
        assert past.cursor().execute("SELECT count(*) FROM host WHERE address = '::1'").fetchall() == [(1,)]


@once
def test_switching_off_begins_by_naming_a_field_with_our_collation(site: Club, monkeypatch: Any) -> None:
    monkeypatch.setattr(site.visits.model._meta.get_field("note"), "db_collation", "en-US-x-icu")
    site.restart(on=True)
    site.manage("migrate", "--run-syncdb")
    site.restart(on=False)
    with pytest.raises(CommandError, match=r"club\.Visit\.note has db_collation='en-US"):
        site.step()


def unmanage(model: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(model._meta, "managed", False)
    monkeypatch.setitem(model._meta.original_attrs, "managed", False)


@once
def test_the_rows_of_an_unmanaged_model_are_found_too_and_lose_no_places(site: Club, monkeypatch: Any) -> None:
    site.manage("migrate", "--run-syncdb")
    unmanage(site.receipts.model, monkeypatch)
    insert(site, [{"amount": 0.1 + 0.2, "data": '{"bb": 1, "a": 2}'}, {"amount": 0.125}])
    site.execute("ALTER TABLE club_receipt DROP COLUMN token")
    site.restart(on=True)
    with pytest.raises(CommandError, match=r"Receipt\.amount, row 2: 0\.125 needs more decimal_places"):
        site.step()
    site.restart(on=False)
    site.execute("DELETE FROM club_receipt WHERE amount = 0.125")
    site.restart(on=True)
    assert site.step().splitlines()[-1].startswith("done")
    assert site.receipts.filter(amount=Decimal("0.30"), data={"a": 2, "bb": 1}).count() == 1


@once
def test_an_unmanaged_table_without_rowids_is_rewritten_too(site: Club, monkeypatch: Any) -> None:
    unmanage(site.receipts.model, monkeypatch)
    monkeypatch.setattr(stored_values, "ROWS_PER_WRITE", 2)
    site.manage("migrate", "--run-syncdb")
    site.execute(
        "CREATE TABLE club_receipt (id integer, part text, data text, PRIMARY KEY (part, id)) WITHOUT ROWID",
        """INSERT INTO club_receipt SELECT value, '+', '{"bb": 1, "a": 2}' FROM json_each('[1, 2, 3]')""",
    )
    site.restart(on=True)
    site.step()
    assert site.receipts.filter(data={"a": 2, "bb": 1}).count() == 3


def test_a_new_database_needs_no_step(site: Club) -> None:
    site.restart(on=True)
    site.manage("migrate", "--run-syncdb")
    assert "raftsqlite.E050" not in site.messages()
    assert site.step().startswith("done")


def test_a_deferrable_constraint_fails_the_check(site: Club, monkeypatch: pytest.MonkeyPatch) -> None:
    constraint = UniqueConstraint(fields=["seat"], deferrable=Deferrable.DEFERRED, name="place")
    monkeypatch.setattr(site.members.model._meta, "constraints", [constraint])
    assert "raftsqlite.E030" not in site.messages()
    site.restart(on=True)
    assert "raftsqlite.E030" in site.messages()


def test_a_column_that_the_model_lacks_is_not_lost_in_a_rebuild(site: Club) -> None:
    site.manage("migrate", "--run-syncdb")
    site.execute("ALTER TABLE club_member ADD extra")
    site.restart(on=True)
    with pytest.raises(CommandError, match="differ in these columns: extra"):
        site.step()


@once
def test_a_rebuild_that_cannot_work_leaves_the_former_setting_in_service(site: Club) -> None:
    site.manage("migrate", "--run-syncdb")
    site.members.create(name="Ann", data={"b": 1.0, "a": 2})
    site.execute("CREATE VIEW report AS SELECT * FROM club_member")
    site.restart(on=True)
    with pytest.raises(CommandError, match="report"):
        site.step()
    site.restart(on=False)
    assert site.members.get(data={"b": 1.0, "a": 2}).name == "Ann"


def document(rng: random.Random, depth: int = 0) -> Any:
    scalars = [1, 1.0, 1e23, -1.5e300, 1e-7, 0.1 + 0.2, 10**30, True, "é😀", 'a", "b": 1e+23', "\\", "\x7f\n", [None]]
    shape = rng.randrange(3) if depth < 2 else 0
    if shape == 0:
        return rng.choice(scalars)
    found = {key: document(rng, depth + 1) for key in rng.sample(["size", "b", "a", "é", ""], rng.randrange(3))}
    return found if shape == 1 else list(found.values())


def awkward_row(rng: random.Random) -> dict[str, Any]:
    """Return stored values as saves, F() expressions, defaults and raw SQL leave them without the setting."""
    clock = "23:59:59" + rng.choice(["", ".000", ".120", ".000001", ".9999996"])
    return {
        "amount": rng.randrange(-999, 999) * rng.choice([0.005, 0.095, 1 / 3, 0.01, 1, 1e-9, 1e9 + 0.005]),
        "pieces": rng.choice([None, 3.0, -(2**31)]),
        "code": rng.choice(["", "äöüß", "a   ", "007"]),
        "data": json.dumps(document(rng)),
        "at": f"2024-12-31{rng.choice(' T')}{clock}{rng.choice(['', 'Z', '+05:45'])}",
        "day": rng.choice(["2024-02-29", "2024-2-9"]),
        "hour": rng.choice([clock, "9:30"]),
        "span": rng.randrange(-99, 99) / 2,
        "token": rng.choice(["ab" * 16, "ABABABAB-0000-0000-0000-000000000001"]),
        "address": rng.choice(["::1", "10.0.0.1"]),
    }


def insert(site: Club, rows: list[dict[str, Any]]) -> None:
    """Store the values as they are, as Django's own backend may have. Ours would round or refuse some."""
    with transaction.atomic(), connection.cursor() as cursor:
        for row in rows:
            columns = ", ".join(f'"{name}" = %s' for name in row)
            key = site.receipts.create().pk
            cursor.execute(f"UPDATE club_receipt SET {columns} WHERE id = %s", [*row.values(), key])


@once
def test_awkward_rows_read_the_same_and_are_found_after_each_switch(
    site: Club, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stored_values, "ROWS_PER_WRITE", 40)
    monkeypatch.setattr(stored_values, "NAMED_ROWS", 10_000)
    rng = random.Random(choose_seed())
    site.manage("migrate", "--run-syncdb")
    insert(site, [awkward_row(rng) for _ in range(2000 if SOAK else 100)])
    site.execute("CREATE TRIGGER touch AFTER UPDATE ON club_receipt BEGIN UPDATE club_receipt SET body = 'x'; END")
    before = list(site.receipts.values())
    for on in (True, False, True):
        site.restart(on=on)
        said = site.step()
        after = list(site.receipts.values())
        assert after == before
        assert [row for row in after if not site.receipts.filter(**row).exists()] == []
        missed = {str(row["id"]) for row in before if not site.receipts.filter(**row).exists()}
        named = said.partition("Receipt.data, row ")[2].partition(":")[0].split("; ")
        assert missed <= set(() if on else named)
    site.receipts.first().save()
    assert site.receipts.last().body == "x"


@once
def test_a_value_that_would_change_or_could_not_be_saved_is_named_and_left_alone(site: Club) -> None:
    rows = [
        *({"amount": each} for each in (1e21, "NaN")),
        *({"pieces": each} for each in (4.5, 2**31)),
        *({"code": each} for each in ("abcd ", "a\0")),
        {"body": "one\0two"},
        *({"data": json.dumps(each)} for each in ("\0", "\ud800")),
        {"day": "2024-05-01 12:00:00"},
        {"address": "unknown"},
    ]
    site.manage("migrate", "--run-syncdb")
    insert(site, rows)
    before = connection.cursor().execute("SELECT * FROM club_receipt").fetchall()
    site.restart(on=True)
    with pytest.raises(CommandError) as refused:
        site.step()
    named = [line.partition(":")[0] for line in str(refused.value).splitlines()[1:-1]]
    assert named == [f"club.Receipt.{name}, row {key}" for key, (name,) in enumerate(rows, 1)]
    site.restart(on=False)
    site.step()
    assert connection.cursor().execute("SELECT * FROM club_receipt").fetchall() == before


@once
def test_amounts_stay_as_a_site_with_the_setting_read_them(site: Club) -> None:
    site.restart(on=True)
    site.manage("migrate", "--run-syncdb")
    site.execute("INSERT INTO club_receipt (amount) VALUES (0.665), (1234567890123456789)")
    before = list(site.receipts.values())
    site.restart(on=False)
    site.step()
    assert list(site.receipts.values()) == before
    site.restart(on=True)
    site.step()
    assert list(site.receipts.values()) == before


@once
@pytest.mark.parametrize(("verb", "on"), [("restore", True), ("load", False)])
def test_content_from_before_a_switch_is_reported_until_the_step_is_repeated(site: Club, verb: str, on: bool) -> None:
    advice, backup = "run: manage.py raft compatibility", site.folder / "before.sqlite3"
    site.restart(on=not on)
    site.manage("migrate", "--run-syncdb")
    site.manage("raft", "backup", backup)
    site.restart(on=on)
    site.step()
    assert advice in site.manage("raft", verb, backup, "--yes")
    assert advice in site.manage("raft", "status")
    site.step()
    assert advice not in site.manage("raft", "status")


@pytest.mark.parametrize("site", ["with migrations"], indirect=True)
@pytest.mark.parametrize("on", [True, False])
def test_migrate_prints_what_becomes_of_an_undeclared_index(site: Club, monkeypatch: Any, on: bool) -> None:
    site.restart(on=on)
    site.manage("migrate")
    site.execute("CREATE INDEX by_hand ON club_receipt (day)")
    monkeypatch.setattr(site.receipts.model._meta.get_field("code"), "max_length", 9)
    site.manage("makemigrations", "club")
    assert "\n    Kept the index by_hand of club_receipt" in site.manage("migrate")
