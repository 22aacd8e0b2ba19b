"""``raft rows`` brings back whole objects, only those that were asked for, and only if they mean the same today."""

from __future__ import annotations

import os

import pytest

from tests.support.seeds import choose_seed

from .backed_up_site import ALONE, RunningStore, directory

pytestmark = pytest.mark.timeout(240)

ROUNDS = int(os.environ.get("RAFTSQLITE_ROWS_ROUNDS", "10"))
APPS = "INSTALLED_APPS += ['django.contrib.contenttypes', 'tests.process.tangled']"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("rows")
    with RunningStore(folder / "site", directory(folder / "kept"), ALONE + APPS) as made:
        made("from tests.process.tangled.models import *", "from random import Random", "migrate()")
        made("Person.objects.create(pk=1).pk")
        made.raft("backup")
        yield made


def test_a_protected_object_comes_back_whole_but_the_other_end_of_a_link_does_not(site):
    team = site("Team.objects.create().pk")
    site(
        "keeper, atlas = Person.objects.create(pk=2), Atlas.objects.create(pk=3)",
        f"Shelf.objects.create(pk=4, team_id={team!r}, keeper=keeper).books.add(atlas)",
        f"writer = Person.objects.create(pk=5, team_id={team!r})",
        "Review.objects.create(book=Book.objects.create(pk=6), writer=writer, visitor_id=1, source_id=3)",
        "atlas.fans.add(1, 2)",
    )
    then = site("now()")
    after = site("Team.objects.all().delete(), keeper.delete(), atlas.delete()", "content()")

    shown = site.raft(f"rows tangled.Shelf 4 --to {then} --dry-run")
    assert f"need them:\n  tangled.Team {team.replace('-', '')}\n" in shown
    assert "such a row:\n  tangled.Book 3\n  tangled.Place 1\n" in shown
    assert "stay deleted:\n  tangled.Shelf.keeper 4\n" in shown
    assert site("content()") == after

    site.raft(f"rows tangled.Team {team} --to {then}")
    assert site("list(Review.objects.values_list('source__book__atlas', 'source__fans'))") == [[3, 1]]
    assert site("list(Shelf.objects.values_list('keeper', 'books'))") == [[1, 3]]
    assert site("Person.objects.filter(pk=2).exists()") is False
    site("Shelf.objects.all().delete()")


def test_a_row_that_came_back_only_as_a_parent_does_not_hide_the_rows_below_it(site):
    site(
        "owner = Person.objects.create(pk=10)", "club = Team.objects.create(captain=owner)", "club.notes.create().pk"
    )
    site("Person.objects.bulk_create([Person(pk=11, team=club), Person(pk=12, team=club)])", "None")
    expected, then = site("content(), now()")
    site("owner.delete()")
    for key in (11, 10):
        site.raft(f"rows tangled.Person {key} --to {then}")
    assert site("content()") == expected


def test_the_generic_relations_of_a_proxy_model_come_back(site):
    site("author = Author.objects.create(pk=20)", "author.notes.create().pk, author.tags.create().pk")
    expected, then = site("content(), now()")
    site("author.delete()")
    site.raft(f"rows tangled.Author 20 --to {then}")
    assert site("content()") == expected
    site("Author.objects.filter(pk=20).delete()")


@pytest.mark.parametrize("number", range(ROUNDS))
def test_the_result_equals_a_database_in_which_only_the_later_deletions_happened(site, number):
    then = site(f"random = Random({choose_seed()})", "fill(random)", "now()")
    wanted, expected = site("delete_twice(random)")
    for each in wanted:
        site.raft(f"rows {each} --to {then}")
    assert site("content()") == expected


def test_after_a_load_a_row_is_not_given_to_another_row_with_its_parents_id(site, tmp_path):
    before = site("now()")
    site("bert = Customer.objects.create(name='Bert')", "None")
    then = site("Line.objects.create(pk=1, order=Order.objects.create(customer=bert))", "now()")
    site.raft(f"restore --to {before} --into {tmp_path}/past.sqlite3")
    site.raft(f"load {tmp_path}/past.sqlite3 --yes")
    assert site("Customer.objects.create(name='Carl').pk") == 1
    assert "same ids: store.Customer 1" in site.raft(f"rows store.Line 1 --to {then}", status=1)
    assert site("Order.objects.count()") == 0


def test_after_a_flush_a_row_is_not_given_to_another_row_with_its_parents_id(site):
    flush = "call_command('flush', interactive=False)"
    then = site(flush, "Order.objects.create(customer=Customer.objects.create(name='Bert'))", "now()")
    assert site(flush, "Customer.objects.create(name='Carl').pk") == 1
    assert "same ids: store.Customer 1" in site.raft(f"rows store.Order 1 --to {then}", status=1)


def test_a_parent_whose_id_may_have_been_used_again_is_named(site):
    flush, order = "call_command('flush', interactive=False)", "Order.objects.create(customer_id=1).pk"
    then = site(flush, "Customer.objects.create(name='Bert').pk", order, "now()")
    site(flush, "Customer.objects.create(name='Carl').pk", order, "Order.objects.all().delete()[0]")
    assert "the same objects:\n  store.Customer 1" in site.raft(f"rows store.Order 1 --to {then} --dry-run")


MIGRATIONS = {
    "0001_initial": """
        m.CreateModel("Tag", [("id", AutoField(primary_key=True))]),
        m.CreateModel("Item", [("id", AutoField(primary_key=True)), ("price", IntegerField()), ("old", TextField())]),
    """,
    "0002_more": """
        m.AddField("item", "tag", ForeignKey("shop.tag", CASCADE, default=7), preserve_default=False),
        m.AlterField("item", "price", IntegerField(null=True, choices=[(1, "one")], db_index=True)),
        m.AddIndex("item", Index(fields=["old"], name="by_old")),
    """,
    "0003_cents": 'm.RunSQL("UPDATE shop_item SET price = price * 100")',
    "0004_text": 'm.AlterField("item", "price", TextField(null=True))',
    "0005_less": 'm.RemoveIndex("item", "by_old"), m.RemoveField("item", "old")',
}
SHOP = """
from django.db.models import *
class Tag(Model):
    pass
class Item(Model):
    price, tag = TextField(null=True), ForeignKey(Tag, CASCADE)
"""


def test_migrations_that_do_more_than_add_things_are_refused_by_name(tmp_path):
    folder, previous = tmp_path / "site/shop/migrations", []
    folder.mkdir(parents=True)
    (folder / "__init__.py").touch()
    (folder.parent / "models.py").write_text(SHOP)
    for name, operations in MIGRATIONS.items():
        (folder / f"{name}.py").write_text(
            "from django.db import migrations as m\nfrom django.db.models import *\n"
            f"class Migration(m.Migration):\n    dependencies, operations = {previous}, [{operations}]"
        )
        previous = [("shop", name)]
    with RunningStore(tmp_path / "site", directory(tmp_path / "kept"), f"{ALONE}INSTALLED_APPS += ['shop']") as site:
        site(
            "from shop.models import Item",
            "to = lambda name: call_command('migrate', 'shop', name, verbosity=0)",
            "to('0001')",
        )
        site("sql = connection.cursor().execute", "sql('INSERT INTO shop_tag VALUES (7)')", "None")
        site("sql('INSERT INTO shop_item VALUES (1, 5, 0)')", "None")
        site.raft("backup")
        rows = f"rows shop.Item 1 --to {site('now()')}"
        site("sql('DELETE FROM shop_item')", "to('0002')")
        site.raft(rows)
        assert site("list(Item.objects.values_list('price', 'tag'))") == [[5, 7]]

        site("sql('DELETE FROM shop_item')", "to('0005')")
        assert "rows: shop.0003_cents; shop.0004_text; shop.0005_less. " in site.raft(rows, status=1)
        assert site("Item.objects.count()") == 0
        site.raft(f"{rows} --force")
        assert site("Item.objects.get().price") == "5"


def test_rows_from_before_a_switch_of_compatibility_are_converted(site):
    key = site("Person.objects.create().pk")
    site("from django_raftsqlite.backend.postgresql.marker import MARK, UNMARK, look_up", "look_up(connection, MARK)")
    then = site("now()")
    site("look_up(connection, UNMARK)", f"Person.objects.get(pk={key}).delete()")
    assert 'default agrees with "compatibility": "sqlite"' in site.raft(f"rows tangled.Person {key} --to {then}")
