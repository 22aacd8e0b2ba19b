"""A site switches "compatibility" on and off for its existing database, as docs/postgresql.md says."""

from __future__ import annotations

import io
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import closing
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from django.apps import apps
from django.core.management import CommandError, call_command
from django.db import IntegrityError, connection, connections
from django.db.models import Deferrable, F, UniqueConstraint
from django.db.models.functions import Upper
from django.db.utils import ConnectionHandler
from django.test.utils import override_settings

from django_raftsqlite.node.registry import close_nodes
from django_raftsqlite.validation import check_settings
from tests.support.projects import block, command


class Site:
    """The application ``club`` on a database of its own."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.members, self.visits = (apps.get_model("club", name).objects for name in ("Member", "Visit"))

    def restart(self, *, on: bool) -> None:
        databases = {"default": {"ENGINE": "django_raftsqlite", "NAME": self.folder / "db.sqlite3", "OPTIONS": {}}}
        if on:
            exec(block("postgresql.md", '["compatibility"]'), {"DATABASES": databases})
        connection.close()
        connections["default"] = ConnectionHandler(databases)["default"]
        connections.settings["default"] = connection.settings_dict

    def manage(self, *words: Any) -> str:
        output = io.StringIO()
        call_command(*words, stdout=output)
        return output.getvalue()

    def step(self) -> str:
        return self.manage(*command("postgresql.md", "compatibility"))

    def messages(self) -> set[str]:
        return {each.id for each in (*check_settings(["default"]), *connection.validation.check())}

    def execute(self, *statements: str) -> None:
        with connection.cursor() as cursor:
            for statement in statements:
                cursor.execute(statement)


@pytest.fixture(params=["with migrations", "without migrations"])
def site(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    migrations = "club_migrations" if request.param == "with migrations" else None
    (tmp_path / "club_migrations").mkdir()
    (tmp_path / "club_migrations/__init__.py").touch()
    monkeypatch.syspath_prepend(tmp_path)
    before = connections["default"], connections.settings["default"]
    installed = ["django_raftsqlite", "tests.queries.club"]
    with override_settings(
        INSTALLED_APPS=installed, MIGRATION_MODULES={"club": migrations}, DATABASE_ROUTERS=[], ROOT_URLCONF=None
    ):
        site = Site(tmp_path)
        try:
            site.restart(on=False)
            if migrations:
                site.manage("makemigrations", "club")
            yield site
        finally:
            connection.close()
            close_nodes()
            connections["default"], connections.settings["default"] = before
            for name in [name for name in sys.modules if name.startswith("club_migrations")]:
                del sys.modules[name]


def fill_without_the_setting(site: Site) -> None:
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


def mend(site: Site) -> None:
    site.members.filter(id=2).update(name="Ozan")
    site.members.filter(id=3).update(name="xaver", card=3)
    site.members.filter(id=4).update(name="short")
    site.visits.filter(id=2).delete()


def test_the_step_names_the_rows_that_are_in_the_way(site: Site) -> None:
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
    assert "raftsqlite.W050" in site.messages()


def test_after_the_step_old_rows_are_found_and_all_constraints_hold(site: Site) -> None:
    fill_without_the_setting(site)
    site.restart(on=True)
    mend(site)
    assert site.step().splitlines()[-1].startswith("done")
    assert site.step().startswith("done")
    assert "raftsqlite.W050" not in site.messages()
    assert [site.members.filter(**row).count() for row in site.members.values()] == [1] * 4
    assert site.members.get(balance=Decimal("0.30"), data={"a": "é", "b": 1}).id == 1
    assert site.members.get(quarter=Decimal("2.50")).id == 2
    assert "INDEX loud" in site.visits.alias(up=Upper("note")).filter(up="É").explain()
    for row in {"name": "ÖZIL"}, {"name": "a", "card": 1}, {"name": "Xb", "seat": 100}:
        with pytest.raises(IntegrityError):
            site.members.create(**row)
    with pytest.raises(IntegrityError):
        site.visits.create(member_id=1)


def test_after_switching_off_plain_sqlite_can_write_to_a_backup(site: Site) -> None:
    fill_without_the_setting(site)
    site.restart(on=True)
    mend(site)
    site.step()
    named = site.manage("raft", "backup", site.folder / "on.sqlite3")
    assert all(part in named for part in ("the index one_name", "the index loud", "the column club_member.quarter"))
    site.restart(on=False)
    assert "raftsqlite.W050" in site.messages()
    assert "club_visit: drop the index one_visit" in site.step()
    assert "raftsqlite.W050" not in site.messages()
    assert "Plain SQLite" not in site.manage("raft", "backup", site.folder / "off.sqlite3")
    with closing(sqlite3.connect(site.folder / "off.sqlite3")) as plain:
        plain.execute("INSERT INTO club_member (name, balance, data) VALUES ('new', 1, '{}')")
        plain.execute("INSERT INTO club_visit (member_id, note) VALUES (1, 'new')")
        assert {"by_hand", "kept"} <= {name for (name,) in plain.execute("SELECT name FROM sqlite_master")}


def test_a_new_database_needs_no_step(site: Site) -> None:
    site.restart(on=True)
    site.manage("migrate", "--run-syncdb")
    assert "raftsqlite.W050" not in site.messages()
    assert site.step().startswith("done")


def test_a_deferrable_constraint_fails_the_check(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    constraint = UniqueConstraint(fields=["seat"], deferrable=Deferrable.DEFERRED, name="place")
    monkeypatch.setattr(site.members.model._meta, "constraints", [constraint])
    assert "raftsqlite.E030" not in site.messages()
    site.restart(on=True)
    assert "raftsqlite.E030" in site.messages()


def test_a_column_that_the_model_lacks_is_not_lost_in_a_rebuild(site: Site) -> None:
    site.manage("migrate", "--run-syncdb")
    site.execute("ALTER TABLE club_member ADD extra")
    site.restart(on=True)
    with pytest.raises(CommandError, match="differ in these columns: extra"):
        site.step()
