"""`migrate` on a live group: on all machines at once, under writes, killed, and beside the previous release."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest

from tests.support.archives import PREVIOUS, unpacked
from tests.support.setups import POSTGRESQL

from .cluster import ClusterNode, RemoteError, check_files, wait_until
from .conftest import NewCluster
from .migrating import Store, prices

PAUSE = """
import os, pathlib, time
def cents(apps, editor):
    rows = apps.get_model("store", "Price").objects
    last = rows.latest("id").id
    pathlib.Path(f"paused-{os.getpid()}").touch()
    while not pathlib.Path("go").exists():
        time.sleep(0.02)
    rows.filter(id__lte=last).update(amount=models.F("amount") * 100)
"""
CENTS = (
    'migrations.AddField("price", "tag", models.IntegerField(null=True, db_index=True)), migrations.RunPython(cents)'
)


@pytest.fixture
def project(tmp_path: Path) -> Store:
    return Store(tmp_path / "project")


def rows(node: ClusterNode, query: str) -> list:
    return node.call("sql", query=query)


def paused(project: Store) -> set[int]:
    return {int(path.name.removeprefix("paused-")) for path in project.folder.glob("paused-*")}


@pytest.mark.setups("sqlite")
def test_three_machines_migrate_at_once_and_the_one_that_works_is_killed(new_cluster: NewCluster, project) -> None:
    cluster = new_cluster(election_timeout=3)
    cluster.start(migrate=False)
    project.add(f'migrations.RunSQL("{prices(1000)}")')
    project.add(CENTS, PAUSE)
    commands = [project.on(node).start("migrate") for node in cluster]
    (first,) = wait_until("one machine migrates", lambda: paused(project))
    (killed,) = (each for each in commands if each.pid == first)
    others = [each for each in commands if each is not killed]
    for each in others:
        each.wait_for("^Waiting for another migrate")
    killed.signal(signal.SIGKILL)
    (project.folder / "go").touch()
    printed = [each.finish() for each in others]
    assert sorted("No migrations to apply" in text for text in printed) == [False, True]
    assert sum("Analyzed store_price." in text for text in printed) == 1
    cluster.converge()
    for node in cluster:
        assert rows(node, "SELECT amount, count(*) FROM store_price GROUP BY 1") == [[500, 1000]]
        assert rows(node, "SELECT count(*) FROM django_migrations") == [[3]]
        assert rows(node, "SELECT stat FROM sqlite_stat1 WHERE idx LIKE '%amount%'") == [["1000 1000"]]
    check_files(cluster.nodes)


@pytest.mark.setups("sqlite")
def test_a_migration_keeps_its_place_however_long_its_python_pauses(new_cluster: NewCluster, project) -> None:
    cluster = new_cluster(election_timeout=3, lease_timeout=0.2)
    cluster.start(migrate=False)
    project.add(f'migrations.RunSQL("{prices(1)}")')
    project.add("migrations.RunPython(cents)", PAUSE)
    writer = cluster[1].attach(timeout=2, apply_timeout=1)
    writer.call("sql", query="CREATE TABLE other (a)")
    command = project.on(cluster[0]).start("migrate")
    wait_until("the migration has read", lambda: paused(project))
    with pytest.raises(RemoteError, match="database is locked"):
        writer.call("sql", query="INSERT INTO other VALUES (1)")
    (project.folder / "go").touch()
    command.finish()
    assert rows(cluster[0], "SELECT amount FROM store_price") == [[500]]


BEFORE_RENAMING = """
import os, pathlib, time
def pause(execute, sql, *others):
    if "RENAME TO" in sql:
        pathlib.Path(f"paused-{os.getpid()}").touch()
        while not pathlib.Path("go").exists():
            time.sleep(0.02)
    return execute(sql, *others)
migrations.Migration.atomic = False  # so that only the rebuild's own transaction protects the rows
"""


def test_a_rebuild_is_all_or_nothing_if_the_leader_is_killed_after_the_drop(new_cluster: NewCluster, project) -> None:
    cluster = new_cluster(election_timeout=1, timeout=30)
    cluster.start(migrate=False)
    project.append("store_settings.py", f'DATABASES["default"]["OPTIONS"] = {POSTGRESQL}')
    own = ["ALTER TABLE store_price ADD kept int", "UPDATE store_price SET kept = id"]
    own += ["CREATE UNIQUE INDEX own ON store_price (kept)", "DELETE FROM store_price WHERE id > 900"]
    project.add(f"migrations.RunSQL({[prices(1000), *own]})")
    project.add(
        "migrations.RunPython(lambda _, editor: editor.connection.execute_wrappers.append(pause)), "
        'migrations.AlterField("price", "amount", models.TextField(db_index=True))',
        BEFORE_RENAMING,
    )
    leader = cluster.wait_leader()
    follower = cluster.followers()[0]
    command = project.on(follower).start("migrate")
    wait_until("the old table is dropped", lambda: paused(project))
    leader.kill()
    wait_until("another node leads", lambda: cluster.another_leads(leader))
    content = "SELECT typeof(amount), count(*), sum(kept = id) FROM store_price GROUP BY 1"
    assert rows(follower, content) == [["integer", 900, 900]]
    (project.folder / "go").touch()
    if command.wait():  # it may have lost its lock
        project.on(follower).start("migrate").finish()
    leader.start()
    cluster.converge()
    for node in cluster:
        assert rows(node, content) == [["text", 900, 900]]
        assert rows(node, "SELECT name FROM sqlite_schema WHERE name = 'own' OR name GLOB 'new_*'") == [["own"]]
        assert rows(node, "SELECT seq FROM sqlite_sequence WHERE name = 'store_price'") == [[1000]]
    check_files(cluster.nodes)


@pytest.mark.setups("sqlite")
def test_members_of_the_previous_release_apply_changes_in_place(new_cluster: NewCluster, project) -> None:
    cluster = new_cluster(election_timeout=1, timeout=30)
    older = [project.on(node, unpacked(PREVIOUS)).start("raft", "node") for node in cluster.nodes[1:]]
    cluster[0].start()
    project.add(f'migrations.RunSQL("{prices(2000)}")')  # so many that a default is not written into them
    project.add(
        """
        migrations.RunSQL("UPDATE store_price SET name = 'x'"),
        migrations.AddField("price", "weight", models.FloatField(default=2)),
        migrations.AddField("price", "tax", models.IntegerField(db_default=19)),
        migrations.AddField("price", "stock", models.IntegerField(default=3)),
        migrations.AlterField("price", "name", models.CharField(max_length=30, default="")),
        migrations.AlterField("price", "amount", models.IntegerField(null=True)),
        migrations.AddConstraint("price", models.CheckConstraint(name="a", condition=models.Q(tax__gt=0))),
        migrations.AddConstraint("price", models.CheckConstraint(name="b", condition=models.Q(tax__lt=99))),
        migrations.RemoveConstraint("price", "a"),
        migrations.RunSQL("UPDATE store_price SET tax = tax + 1 WHERE id < 5"),
        """
    )
    project.on(cluster[0]).start("migrate").finish()
    rows(cluster[0], "UPDATE store_price SET stock = stock + 1, weight = 2 WHERE id > 1500")
    rows(cluster[0], "DELETE FROM store_price WHERE id % 2 = 1")
    assert rows(cluster[0], "SELECT sum(stock), sum(weight) FROM store_price") == [[3250, 2000]]

    def in_step() -> bool:
        status = cluster[0].status()
        return {(each["applied"], each["digest"]) for each in status["members"]} == {
            (status["applied_index"], status["digest"])
        }

    wait_until("the older members have applied everything", in_step)
    assert [each.running for each in older] == [True, True]
    check_files(cluster.nodes)
