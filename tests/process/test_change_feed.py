"""A dictionary that a consumer feeds equals the table, whatever happens to three nodes and their consumers."""

from __future__ import annotations

import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from django_raftsqlite.core.common.encryption import new_key
from tests.fixtures.make import FOLLOW
from tests.support import setups
from tests.support.ports import free_ports
from tests.support.projects import command
from tests.support.seeds import choose_seed

from .backed_up_site import ALONE, RunningStore, directory
from .cluster import wait_until

CONSUMER = """
import os, signal, sqlite3, threading
from django_raftsqlite import reads
from django_raftsqlite.changes import follow

def feed(path):
    copy = sqlite3.connect(path, timeout=60)
    for batch in follow("copy", Customer, lease=3):
        with reads("local"):
            rows = {row[0]: json.dumps(row) for row in connection.cursor().execute("SELECT * FROM store_customer")}
        if os.path.exists(f"{path}.kill"):  # in the middle of a batch
            os.remove(f"{path}.kill")
            os.kill(os.getpid(), signal.SIGKILL)
        with copy:
            if batch.missed:
                copy.execute("DELETE FROM dictionary")
                copy.execute("INSERT INTO reloads VALUES (1)")
            for key in rows if batch.missed else batch.keys:
                copy.execute("REPLACE INTO dictionary VALUES (?, ?)", (key, rows.get(key)))
"""
WRITER = """
import random
from contextlib import nullcontext, suppress
from django.apps import apps
from django.db import IntegrityError, OperationalError, transaction
from django.db.migrations import AddField, AlterField, Migration
from django.db.migrations.state import ProjectState
from django_raftsqlite.changes import Watch

def apply(operation):
    migration = Migration("step", "store")
    migration.operations = [operation]
    with connection.schema_editor() as editor:
        migration.apply(ProjectState.from_apps(apps), editor)

def write(seed):
    rng, people, done = random.Random(seed), Customer.objects, 0
    while done < 12:
        with suppress(OperationalError, IntegrityError), rng.choice([transaction.atomic, nullcontext])():
            for _ in range(3):
                name, key = str(rng.random()), rng.choice([0, *people.values_list("pk", flat=True)])
                rng.choice([
                    lambda: people.create(name=name),
                    lambda: people.bulk_create(Customer(name=name) for _ in range(3)),
                    lambda: people.filter(pk__range=(key, key + 2)).update(name=name),
                    lambda: people.filter(pk=key).delete(),
                    lambda: connection.cursor().execute("UPDATE store_customer SET id = -id WHERE id = %s", [key]),
                ])()
            if rng.random() < 0.2:
                raise IntegrityError
            done += 1
"""


@pytest.mark.timeout(300)
@pytest.mark.parametrize("setup", ["postgresql", pytest.param("sqlite", marks=pytest.mark.soak)])
def test_a_dictionary_that_a_consumer_feeds_equals_the_table(tmp_path, setup):
    peers, path = [f"127.0.0.1:{port}" for port in free_ports(3)], tmp_path / "dictionary"
    seeds = iter(range(seed := choose_seed(), seed + 1000))

    def start(peer, *, host):
        options = {**setups.RECOMMENDED[setup], "node": peer, "peers": peers, "secret": "s" * 40, "host": host}
        settings = (
            f"{ALONE}OPTIONS.update({options}); DATABASES['default']['NAME'] = '{tmp_path}/{peers.index(peer)}.db'\n"
            "DATABASES['plain'] = {'ENGINE': 'django.db.backends.sqlite3', 'NAME': 'plain.db'}"
        )
        return stack.enter_context(
            RunningStore(tmp_path / f"{peers.index(peer)}-{host}", directory(tmp_path / "kept"), settings)
        )

    def write_and_compare(during=lambda: None):
        """Return whether the consumer has reloaded meanwhile."""
        writing = [pool.submit(node, f"write({next(seeds)})") for node in nodes.values()]
        during()
        for each in writing:
            each.result()
        query = "[*map(json.dumps, connection.cursor().execute('SELECT * FROM store_customer ORDER BY id'))]"
        table = next(iter(nodes.values()))(query)

        def dictionary():
            return [row for (row,) in copy.execute("SELECT row FROM dictionary WHERE row NOT NULL ORDER BY key")]

        wait_until(lambda: f"these differ: {set(dictionary()) ^ set(table)}", lambda: dictionary() == table != [], 60)
        return copy.execute("DELETE FROM reloads").rowcount > 0

    with ThreadPoolExecutor() as pool, ExitStack() as stack:
        copy = stack.enter_context(closing(sqlite3.connect(path, timeout=60, isolation_level=None)))
        copy.executescript("CREATE TABLE dictionary (key PRIMARY KEY, row); CREATE TABLE reloads (one)")
        nodes = {peer: start(peer, host=True) for peer in peers}
        consumers = [start(peer, host=False) for peer in peers]
        for node in nodes.values():
            node(WRITER, "node_status()")
        first = nodes[peers[0]]
        first("migrate()", "apply(Watch('Customer'))")
        for consumer in consumers:
            consumer(CONSUMER, f"threading.Thread(target=feed, args=['{path}']).start()")
        assert write_and_compare()
        first.raft("backup")
        first("call_command('migrate', run_syncdb=True, verbosity=0, database='plain')")
        first.raft("copy --from default --to plain --yes")
        write_and_compare()

        assert not write_and_compare(path.with_suffix(".kill").touch)
        assert not path.with_suffix(".kill").exists()
        for event in (
            lambda: first("apply(AlterField('Customer', 'name', models.TextField(db_collation='nocase')))"),
            lambda: first("apply(AddField('Customer', 'rank', models.IntegerField(db_default=5)))"),
            lambda: first.raft("restore --yes"),
            lambda: first.raft("copy --from plain --to default --yes"),
        ):
            event()
            assert write_and_compare()
        write_and_compare()
        leader = nodes.pop(first("node_status()['leader']"))
        assert not write_and_compare(leader._process.kill)
        next(iter(nodes.values()))("assert not node_status()['differs']", "None")


def test_the_manuals_commands_work_on_a_site_with_a_key_a_watch_and_several_backups(tmp_path):
    def as_printed(page, word):
        return site.raft(" ".join(command(page, word)[1:]))

    def triggers(name):
        with closing(sqlite3.connect(tmp_path / name)) as plain:
            assert plain.execute("SELECT name FROM store_customer").fetchall() == [("Anna",)]
            return plain.execute("SELECT name FROM sqlite_master WHERE type = 'trigger'").fetchall()

    def goes_on():
        assert site(*FOLLOW) == [[True, []]]
        assert site("pk = Customer.objects.create(name='Bert').pk", *FOLLOW) == [[False, [site("pk")]]]
        site("Customer.objects.filter(pk=pk).delete()")

    (tmp_path / "key").write_text(new_key())
    settings = (
        f"{ALONE}OPTIONS['archive']['key'] = '{tmp_path}/key'\n"
        f"DATABASES['other'] = {{'ENGINE': 'django.db.backends.sqlite3', 'NAME': '{tmp_path}/other'}}"
    )
    with RunningStore(tmp_path / "site", directory(tmp_path / "kept"), settings) as site:
        site(WRITER, "import os", f"os.chdir('{tmp_path}')", "migrate()", "apply(Watch('Customer'))")
        site("Customer.objects.create(name='Anna')", *FOLLOW)
        site.raft("backup"), site.raft("backup")
        assert 'The consumer "search" of default is 0 changes behind' in site.raft("status")
        assert "was reset" in as_printed("changes.md", "reset")
        goes_on()

        site("call_command('migrate', run_syncdb=True, verbosity=0, database='other')")
        assert "raftsqlite_" not in site.raft("copy --from default --to other --yes")
        assert triggers("other") == []
        site.raft("copy --from other --to default --yes")
        goes_on()

        assert "raft restore --into" in as_printed("moving.md", "backup")
        as_printed("moving.md", "--into")
        assert triggers("plain.sqlite3") == []
        site.raft("load plain.sqlite3 --yes")
        goes_on()
