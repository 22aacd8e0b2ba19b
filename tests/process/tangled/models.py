"""Models with inheritance, many-to-many links and circles, and functions that fill them and delete at random."""

import uuid

from django.apps import apps
from django.contrib.contenttypes.fields import GenericForeignKey, GenericRelation
from django.contrib.contenttypes.models import ContentType
from django.db import IntegrityError, models, transaction


class Note(models.Model):
    content_type = models.ForeignKey(ContentType, models.CASCADE)
    object_id = models.TextField()
    about = GenericForeignKey()


class Team(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid.uuid4)
    captain = models.ForeignKey("Person", models.CASCADE, null=True, related_name="+")
    members = models.ManyToManyField("Person", through="Membership", related_name="+")
    notes = GenericRelation(Note)


class Person(models.Model):
    team = models.ForeignKey(Team, models.CASCADE, null=True)
    favourite = models.ForeignKey("Product", models.SET_NULL, null=True, related_name="+")
    friends = models.ManyToManyField("self")


class Membership(models.Model):
    team = models.ForeignKey(Team, models.CASCADE)
    person = models.ForeignKey(Person, models.CASCADE)


class Product(models.Model):
    seller = models.ForeignKey(Person, models.SET_NULL, null=True)
    original = models.ForeignKey("self", models.CASCADE, null=True)
    fans = models.ManyToManyField(Person, related_name="+")
    notes = GenericRelation(Note)


class Tag(models.Model):
    content_type = models.ForeignKey(ContentType, models.CASCADE)
    object_id = models.IntegerField()
    about = GenericForeignKey(for_concrete_model=False)


class Author(Person):
    notes = GenericRelation(Note)
    tags = GenericRelation(Tag, for_concrete_model=False)

    class Meta:
        proxy = True


class Book(Product):
    author = models.ForeignKey(Person, models.CASCADE, null=True, related_name="+")


class Atlas(Book):
    pass


class Review(models.Model):
    book = models.ForeignKey(Book, models.CASCADE)
    writer = models.ForeignKey(Person, models.CASCADE)
    source = models.ForeignKey(Product, models.PROTECT, null=True, related_name="+")
    visitor = models.ForeignKey(Person, models.DO_NOTHING, db_constraint=False, related_name="+")


class Shelf(models.Model):
    team = models.ForeignKey(Team, models.CASCADE)
    keeper = models.ForeignKey(Person, models.SET_DEFAULT, default=1)
    books = models.ManyToManyField(Book, through="Place")


class Place(models.Model):
    shelf = models.ForeignKey(Shelf, models.CASCADE)
    book = models.ForeignKey(Book, models.PROTECT)


DELETED = [Team, Person, Product, Book, Atlas, Review]


@transaction.atomic
def fill(random):
    def pick(objects):
        return random.choice([None, random.choice(objects)])

    Review.objects.all().delete()
    for model in DELETED:
        model.objects.all().delete()
    teams = [Team.objects.create(id=uuid.UUID(int=random.getrandbits(128))) for _ in range(3)]
    people = [Person.objects.create(team=pick(teams)) for _ in range(6)]
    books = [model.objects.create(author=pick(people)) for model in (Book, Atlas) * 2]
    products = [Product.objects.create(), Product.objects.create(), *books]
    for each in teams:
        each.captain = pick(people)
        each.members.add(*random.sample(people, 2))
    for each in people:
        each.favourite = pick(products)
        each.friends.add(random.choice(people))
    for each in products:
        each.seller, each.original = pick(people), pick(products)
        each.fans.add(random.choice(people))
    for each in (*teams, *people, *products):
        each.save()
    for each in random.sample([*teams, *products], 4):
        each.notes.create()
    for source in (None, None, None, random.choice(products)):
        writer, visitor = random.sample(people, 2)
        Review.objects.create(book=random.choice(books), writer=writer, visitor=visitor, source=source)


def delete(objects):
    """Delete the objects that still exist, and return False instead if one is protected."""
    try:
        with transaction.atomic():
            for each in objects:
                type(each).objects.filter(pk=each.pk).delete()
    except IntegrityError:
        return False
    return True


def delete_twice(random):
    """Delete some objects, and then others. Return the first ones, and the content after only the later deletions.

    An object that the later deletions would have taken, too, is not among the first ones.
    """
    objects = [each for model in DELETED for each in model.objects.order_by("pk")]
    while True:
        first, later = random.sample(objects, random.randint(1, 3)), random.sample(objects, random.randint(1, 3))
        with transaction.atomic():
            possible, expected = delete(later), content()
            wanted = [each for each in first if exists(each)]
            transaction.set_rollback(True)
        with transaction.atomic():
            if possible and wanted and delete(first) and all(map(exists, later)) and delete(later):
                return [f"{each._meta.label} {each.pk}" for each in random.sample(wanted, len(wanted))], expected
            transaction.set_rollback(True)


def exists(each):
    return type(each).objects.filter(pk=each.pk).exists()


def content():
    found = apps.get_app_config("tangled").get_models(include_auto_created=True)
    return {model._meta.label: list(model.objects.order_by("pk").values_list()) for model in found}
