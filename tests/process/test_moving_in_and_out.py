"""A site comes from PostgreSQL and leaves again, by the lines of docs/moving.md."""

from __future__ import annotations

from pathlib import Path

from tests.support.postgresql import running_postgresql
from tests.support.projects import block, command
from tests.support.sites import Site

FILL = "User.objects.create(username='anna').user_permissions.add(3); User.objects.create().delete()"
LOOK = "print(User.objects.values_list('pk', 'date_joined', 'user_permissions__codename').get())"
NEXT = "; print(User.objects.create().pk)"


def test_a_site_moves_in_and_takes_both_ways_out_as_the_manual_prints_them(tmp_path: Path) -> None:
    site = Site(tmp_path, "bakery.settings")
    site.run("-m", "django", "startproject", "bakery", ".")
    second_alias, ours = block("moving.md", '["postgresql"]'), block("quickstart.md", '"compatibility"')
    with running_postgresql() as server:
        old, new = server.new_database(), server.new_database()
        site.use("old", f"DATABASES['default'] = {old}")
        site.manage("migrate")
        expected = site.shell(f"{FILL}; {LOOK}") + "\n3"

        site.use("arriving", f"DATABASES['default'] = {old}", second_alias, ours)
        site.manage(*command("moving.md", "migrate"))
        site.manage(*command("moving.md", "--from postgresql"), "--yes")

        site.use("new", f"DATABASES['default'] = {new}")
        site.manage(*command("moving.md", "migrate"))
        site.use("leaving", second_alias, ours, f"DATABASES['postgresql'].update({new})")
        site.manage(*command("moving.md", "--to postgresql"), "--yes")
        site.use("new", f"DATABASES['default'] = {new}")
        assert site.shell(LOOK + NEXT) == expected

        site.use("switched_off", ours, "DATABASES['default']['OPTIONS'] = {}")
        site.manage(*command("moving.md", "compatibility"))
        site.manage(*command("moving.md", "backup"))
        site.manage(*command("moving.md", "--into"))
        site.use("plain", ours, block("moving.md", "plain.sqlite3"), "INSTALLED_APPS.remove('django_raftsqlite')")
        assert site.shell(LOOK + NEXT) == expected
