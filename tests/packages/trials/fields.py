"""Packages that add fields or kinds of models."""

from decimal import Decimal

from django.db import models, transaction
from django.utils import translation

from .registry import Job, names, refusal, trial

TRANSLATION = """
from django.apps import apps
from modeltranslation.translator import translator

translator.register(apps.get_model("shop.Dish"), fields=["name"])
"""


@trial("django-taggit", "taggit", is_copied=True, apart=True)
def taggit(shop):
    from taggit.managers import TaggableManager
    from taggit.models import GenericTaggedItemBase, GenericUUIDTaggedItemBase, TaggedItemBase

    class Link(GenericUUIDTaggedItemBase if shop.HAS_UUIDS else GenericTaggedItemBase, TaggedItemBase):
        pass

    class Post(shop.Named):
        tags = TaggableManager(through=Link)

    def fill():
        Post.objects.create(name="one").tags.add("red", "Green", "été")
        Post.objects.create(name="two").tags.add("red", "green")

    def ask():
        yield names(Post.objects.filter(tags__name__in=["Green"]))
        yield [(each.name, each.num_times) for each in Post.tags.most_common().order_by("name")]
        yield names(Post.objects.get(name="one").tags.similar_objects())
        Post.objects.get(name="one").tags.remove("red")
        yield [sorted(names(each.tags.all())) for each in Post.objects.prefetch_related("tags").order_by("name")]

    return Job(ask, fill)


@trial("django-money", "djmoney", is_copied=True)
def money(shop):
    from djmoney.models.fields import MoneyField
    from djmoney.money import Money

    class Account(shop.Named):
        balance = MoneyField(max_digits=14, decimal_places=2, default_currency="EUR")

    def fill():
        for name, amount, currency in (("a", "0.10", "EUR"), ("b", "0.20", "EUR"), ("c", "123456789012.34", "USD")):
            Account.objects.create(name=name, balance=Money(amount, currency))

    def ask():
        Account.objects.filter(name="a").update(balance=models.F("balance") + Money("0.20", "EUR"))
        yield names(Account.objects.filter(balance=Money("0.30", "EUR")))
        yield [each.balance for each in Account.objects.order_by("balance")]
        yield Account.objects.aggregate(total=models.Sum("balance"))

    return Job(ask, fill)


@trial("django-sequences", "sequences", is_copied=True)
def sequences(shop):
    from sequences import get_last_value, get_next_value, get_next_values

    def ask():
        with transaction.atomic():
            yield get_next_value("invoices")
            transaction.set_rollback(True)
        yield get_next_value("invoices"), get_next_values(3, "invoices"), get_last_value("invoices")
        yield [get_next_value("wheel", initial_value=0, reset_value=2) for _ in range(3)]

    return Job(ask, lambda: get_next_value("invoices", initial_value=1000))


@trial("django-model-utils")
def model_utils(shop):
    from model_utils import FieldTracker
    from model_utils.managers import InheritanceManager
    from model_utils.models import SoftDeletableModel, TimeStampedModel

    class Place(shop.Named, TimeStampedModel):
        objects = InheritanceManager()
        tracker = FieldTracker(["name"])

    class Cafe(Place):
        pass

    class Draft(shop.Named, SoftDeletableModel):
        pass

    def ask():
        place = Place.objects.create(name="Square")
        Cafe.objects.create(name="corner")
        yield [type(each).__name__ for each in Place.objects.select_subclasses().order_by("name")]
        yield names(Place.objects.instance_of(Cafe))
        place.name = "Market"
        yield place.tracker.changed()
        Draft.objects.create(name="old").delete()
        yield Draft.available_objects.count(), Draft.all_objects.count()

    return Job(ask)


@trial(
    "django-modeltranslation",
    "modeltranslation",
    settings='LANGUAGE_CODE, LANGUAGES = "en", [("en", "English"), ("de", "German")]',
    files={"trials/translation.py": TRANSLATION},
)
def modeltranslation(shop):
    class Dish(shop.Named):
        pass

    def ask():
        for english, german in (("apples", "Äpfel"), ("Pear", "birne"), ("cake", None)):
            Dish.objects.create(name_en=english, name_de=german)
        for language in ("en", "de"):
            with translation.override(language):
                yield names(Dish.objects.order_by("name")), names(Dish.objects.filter(name__icontains="äp"))

    return Job(ask)


@trial("django-polymorphic", "polymorphic", is_copied=True)
def polymorphic(shop):
    from polymorphic.models import PolymorphicModel

    class Payment(PolymorphicModel, shop.Named):
        pass

    class Card(Payment):
        fee = models.DecimalField(max_digits=5, decimal_places=2)

    def fill():
        Payment.objects.create(name="Cash")
        Card.objects.create(name="amex", fee=Decimal("1.10"))

    def ask():
        yield [type(each).__name__ for each in Payment.objects.order_by("name")]
        yield names(Payment.objects.not_instance_of(Card)), names(Payment.objects.filter(Card___fee__gt=1))
        yield Payment.objects.instance_of(Card).delete()

    return Job(ask, fill)


@trial("django-safedelete", "safedelete")
def safedelete(shop):
    from safedelete.models import SOFT_DELETE_CASCADE, SafeDeleteModel

    class Folder(SafeDeleteModel, shop.Named):
        _safedelete_policy = SOFT_DELETE_CASCADE

    class Sheet(SafeDeleteModel, shop.Named):
        folder = models.ForeignKey(Folder, models.CASCADE)

    def ask():
        folder = Folder.objects.create(name="taxes")
        Sheet.objects.create(name="receipt", folder=folder)
        folder.delete()
        yield names(Sheet.objects.all()), names(Sheet.deleted_objects.all())
        folder.undelete()
        yield names(Sheet.objects.all())

    return Job(ask)


@trial("django-solo", "solo", settings='SOLO_CACHE = "default"', keeps_state=True)
def solo(shop):
    from solo.models import SingletonModel

    class Setup(SingletonModel):
        owner = models.ForeignKey(shop.User, models.CASCADE, null=True)

    def fill():
        setup = Setup.get_solo()
        setup.owner = shop.user("ann")
        setup.save()

    def ask():
        yield Setup.get_solo().owner.username, Setup.objects.count()

    return Job(ask, fill)


@trial("django-countries", "django_countries")
def countries(shop):
    from django_countries.fields import CountryField

    class Supplier(shop.Named):
        home = CountryField()
        markets = CountryField(multiple=True)

    def ask():
        Supplier.objects.create(name="Alp", home="CH", markets=["DE", "AT"])
        Supplier.objects.create(name="Kiwi", home="NZ", markets=["AU"])
        yield names(Supplier.objects.filter(home__icontains="zealand")), Supplier.objects.get(home="CH").home.name
        yield names(Supplier.objects.filter(markets__contains="AT")), names(Supplier.objects.order_by("-home"))

    return Job(ask)


@trial("django-pydantic-field")
def pydantic_field(shop):
    from django_pydantic_field import SchemaField

    class Recipe(shop.Named):
        grams: dict[str, float] = SchemaField(dict[str, float])

    def ask():
        Recipe.objects.create(name="tea", grams={"water": "250", "leaves": 2.5})
        yield list(Recipe.objects.get().grams.items())
        yield [Recipe.objects.filter(grams__leaves__gt=least).count() for least in (2, 10)]
        yield refusal(lambda: Recipe.objects.create(name="air", grams={"water": "none"}))

    return Job(ask)


@trial(
    "django-tagulous",
    "django_tagulous",
    settings="from django_tagulous.checks import SERIALIZATION_MODULES_EXPECTED as SERIALIZATION_MODULES",
)
def tagulous(shop):
    from django_tagulous.models import TagField

    class Dish(shop.Named):
        tags = TagField()

    def ask():
        for name, tags in (("soup", "Hot, éasy"), ("tea", "hot, Quick"), ("salad", "Éasy")):
            Dish.objects.create(name=name, tags=tags)
        yield list(Dish.tags.tag_model.objects.values_list("name", "count"))
        yield sorted(names(Dish.objects.filter(tags="HOT")))

    return Job(ask)


@trial("django-concurrency")
def concurrency(shop):
    from concurrency.fields import AutoIncVersionField

    class Draft(shop.Named):
        version = AutoIncVersionField()

    def ask():
        Draft.objects.create(name="first")
        ours, theirs = Draft.objects.get(), Draft.objects.get()
        theirs.name = "theirs"
        theirs.save()
        yield refusal(ours.save), list(Draft.objects.values_list("name", "version"))

    return Job(ask)
