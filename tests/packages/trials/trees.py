"""Packages for trees and ordered lists."""

from django.db import models

from .registry import Job, names, trial


@trial("django-mptt", "mptt", is_copied=True)
def mptt(shop):
    from mptt.models import MPTTModel, TreeForeignKey

    class Node(shop.Named, MPTTModel):
        parent = TreeForeignKey("self", models.CASCADE, null=True, related_name="children")

        class MPTTMeta:
            order_insertion_by = ["name"]

    def node(name):
        return Node.objects.get(name=name)

    def fill():
        Node.objects.create(name="top")
        for name in ("pear", "Apple", "Éclair", "banana"):
            Node.objects.create(name=name, parent=node("top"))

    def ask():
        yield names(node("top").get_descendants())
        node("pear").move_to(node("Apple"))
        node("banana").delete()
        yield list(Node.objects.values_list("name", "level", "lft", "rght"))
        Node.objects.rebuild()
        yield names(node("pear").get_ancestors())

    return Job(ask, fill)


@trial("django-treebeard", "treebeard", is_copied=True, apart=True)
def treebeard(shop):
    from treebeard.mp_tree import MP_Node
    from treebeard.ns_tree import NS_Node

    class Path(shop.Named, MP_Node):
        node_order_by = ["name"]

    class Nest(shop.Named, NS_Node):
        node_order_by = ["name"]

    def fill():
        for tree in (Path, Nest):
            tree.add_root(name="top")
            for name in ("pear", "Apple", "Éclair", "banana"):
                tree.objects.get(name="top").add_child(name=name)

    def ask():
        for tree in (Path, Nest):
            tree.objects.get(name="pear").move(tree.objects.get(name="Apple"), "sorted-child")
            tree.objects.get(name="banana").delete()
            yield [(each.name, each.depth) for each in tree.get_tree()]
        Path.fix_tree()
        yield Path.find_problems()

    return Job(ask, fill)


@trial("django-tree-queries", "tree_queries", is_copied=True)
def tree_queries(shop):
    from tree_queries.models import TreeNode

    class Entry(shop.Named, TreeNode):
        place = models.IntegerField(null=True)
        rank = models.SmallIntegerField(default=0)

        class Meta:
            ordering = ["place"]

    def fill():
        top = Entry.objects.create(name="top", place=0)
        for number, place in enumerate((10, -1, 2, None, -20, 0, *range(11, 17))):
            last = Entry.objects.create(name=f"{'aBÉ'[number % 3]}{number}", place=place, rank=5 - number, parent=top)
        Entry.objects.create(name="leaf", place=-5, parent=last)

    def ask():
        yield [(each.place, each.tree_depth) for each in Entry.objects.get(name="top").descendants()]
        yield names(Entry.objects.get(name="leaf").ancestors())
        for order in ("rank", "name", "-place"):
            yield names(Entry.objects.with_tree_fields().order_siblings_by(order))

    return Job(ask, fill)


@trial("django-ordered-model", "ordered_model")
def ordered_model(shop):
    from ordered_model.models import OrderedModel

    class Step(OrderedModel, shop.Named):
        pass

    def ask():
        for name in "abcd":
            Step.objects.create(name=name)
        Step.objects.get(name="d").to(1)
        Step.objects.get(name="a").bottom()
        Step.objects.get(name="b").delete()
        yield list(Step.objects.values_list("name", "order"))

    return Job(ask)
