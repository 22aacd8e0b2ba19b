"""``python -m tests.django_suite.wagtail_trip``: a Wagtail site goes from PostgreSQL to three nodes and back.

``wagtail start`` makes the project, and all settings and commands are the manual's. PostgreSQL itself then compares
every table of the first database with the last.
"""

from __future__ import annotations

import shlex
import signal
import subprocess
import tempfile
import threading
from pathlib import Path

import psycopg

from tests.support.deadlines import scaled
from tests.support.ports import free_range
from tests.support.postgresql import running_postgresql
from tests.support.projects import block, command
from tests.support.sites import Site

from .environment import Environment, find_interpreter, own_dependencies

FILL = """
editor = User.objects.create_superuser("editor")
for number in range(12):
    page = HomePage.objects.get(depth=2).add_child(instance=HomePage(title=f"Lantern {number} é", owner=editor))
    page.save_revision(user=editor, log_action=True).publish(user=editor)
    if number % 3 == 2:
        page.delete(user=editor)
assert PageLogEntry.objects.exclude(page_id__in=Page.objects.values("pk")).exists()
"""
VISIT = """
from django.core.files.base import ContentFile
from django.core.files.storage import default_storage
from django.test import Client
assert Client().get("/search/?query=lantern").text.count("Lantern") == 8
picture = default_storage.url(default_storage.save("images/gull.png", ContentFile(b"a picture")))
assert Client().get(picture).getvalue() == b"a picture"
"""
END = "all commands have run"


def on_three_nodes(site: Site, port: int, *commands: list[str]) -> None:
    """Start a cluster, run the commands on it, and stop it."""
    words = ["runcluster", "--noreload", f"--port={port}", f"--raft-port={port + 3}"]
    words += [f"--run={shlex.join(each)}" for each in (*commands, ["shell", "-v0", "-c", f"print({END!r})"])]
    with subprocess.Popen(
        [site.python, "-u", "manage.py", *words],
        cwd=site.folder,
        env=site.environment,
        stdout=subprocess.PIPE,
        text=True,
    ) as cluster:
        deadline = threading.Timer(scaled(600), cluster.terminate)
        deadline.start()
        finished = False
        for line in cluster.stdout:
            print(line, end="")
            if line.rstrip().endswith(END) or "ended with exit status" in line:
                finished |= END in line
                cluster.send_signal(signal.SIGINT)
        deadline.cancel()
    assert finished


def tables(database: dict[str, str]) -> dict[str, list[tuple[str]]]:
    """Return each table's rows as text. Migrations are listed by name, since each database has applied its own."""
    client = {key.lower(): database[key] for key in ("HOST", "PORT", "USER", "PASSWORD")}
    with psycopg.connect(dbname=database["NAME"], **client) as connection:
        names = connection.execute("SELECT tablename FROM pg_tables WHERE schemaname = 'public'").fetchall()
        queries = {name: f"SELECT to_jsonb(t)::text FROM {name} t" for (name,) in names}
        queries["django_migrations"] = "SELECT app || name FROM django_migrations"
        return {name: sorted(connection.execute(query)) for name, query in queries.items()}


def main() -> None:
    environment = Environment(find_interpreter(None, "5.2"), "wagtail-schemas")
    environment.make()
    environment.install(["Django==5.2.*", "wagtail==8.0.*", "psycopg[binary]", *own_dependencies()])
    environment.install_package()
    with tempfile.TemporaryDirectory(prefix="wagtail-") as folder, running_postgresql() as server:
        site = Site(Path(folder), "harbour.settings.dev", environment.python, path=(), deadline=600)
        site.run(str(environment.python.with_name("wagtail")), "start", "harbour", ".")
        old, new = server.new_database(), server.new_database()
        on_postgresql = "INSTALLED_APPS += ['django.contrib.postgres']; DATABASES['default'] = "
        for name, database in (("new", new), ("old", old)):
            site.use(name, f"{on_postgresql}{database}")
            site.manage(*command("moving.md", "migrate"))
        site.shell(FILL)
        site.manage("update_index")
        before = tables(old)

        urls = site.folder / "harbour/urls.py"
        original = urls.read_text()
        urls.write_text(original + block("files.md", "urlpatterns"))
        ours = [block("moving.md", '["postgresql"]'), block("quickstart.md", '"compatibility"')]
        ours.append(block("packages.md", "WAGTAILSEARCH"))
        ours.append(block("files.md", "MEDIA_URL"))
        site.use("arriving", *ours, f"DATABASES['postgresql'].update({old})")
        port = free_range(12)
        arrive = [
            command("moving.md", "migrate"),
            [*command("moving.md", "--from postgresql"), "--yes"],
            ["update_index"],
        ]
        on_three_nodes(site, port, *arrive, ["shell", "-v0", "-c", VISIT], ["raft", "verify"])
        site.use("leaving", *ours, f"DATABASES['postgresql'].update({new})")
        on_three_nodes(site, port, [*command("moving.md", "--to postgresql"), "--yes"])

        urls.write_text(original)
        site.use("new", f"{on_postgresql}{new}")
        site.manage("update_index")
        site.shell(VISIT)
        assert tables(old) == before, "the source has changed"
        after = tables(new)
    different = {name: set(before[name]) ^ set(after[name]) for name in before | after if before[name] != after[name]}
    assert not different, different
    print(f"All {len(before)} tables are equal, with {sum(map(len, before.values()))} rows.")


if __name__ == "__main__":
    main()
