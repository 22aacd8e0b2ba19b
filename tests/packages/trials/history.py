"""Packages that record or guard changes."""

from django.db import models
from django.utils import timezone

from .registry import Job, names, output, refusal, trial


@trial("django-simple-history", "simple_history", is_copied=True)
def simple_history(shop):
    from simple_history.models import HistoricalRecords
    from simple_history.utils import bulk_create_with_history

    class Note(shop.Named):
        history = HistoricalRecords()

    def fill():
        bulk_create_with_history([Note(name="first"), Note(name="Other")], Note)

    def ask():
        before = timezone.now()
        note = Note.objects.get(name="first")
        note.name = "second"
        note.save()
        note.save()
        Note.objects.get(name="Other").delete()
        yield names(Note.history.as_of(before).order_by("name"))
        output("clean_duplicate_history", "--auto")
        new, old = note.history.all()
        yield [(each.field, each.old, each.new) for each in new.diff_against(old).changes]
        yield [(each.name, each.history_type) for each in Note.history.latest_of_each().order_by("name")]

    return Job(ask, fill)


@trial("django-reversion", "reversion", is_copied=True)
def reversion(shop):
    import reversion

    reversion.register(shop.Item)

    def fill():
        with reversion.create_revision():
            shop.stock()

    def ask():
        from reversion.models import Version

        shop.item("Banana").delete()
        shop.Item.objects.create(name="unseen")
        yield [each.object_repr for each in Version.objects.get_deleted(shop.Item)]
        Version.objects.get_deleted(shop.Item).get().revert()
        yield shop.item("Banana").price
        output("createinitialrevisions")
        yield [Version.objects.get_for_object(each).count() for each in shop.Item.objects.order_by("name")]

    return Job(ask, fill)


@trial("django-auditlog", "auditlog", settings='AUDITLOG_INCLUDE_TRACKING_MODELS = ["shop.Item"]', is_copied=True)
def auditlog(shop):
    def ask():
        from auditlog.models import LogEntry

        item = shop.item("Banana")
        item.price += 1
        item.save()
        yield [each.changes["price"] for each in LogEntry.objects.get_for_object(item)]
        yield LogEntry.objects.get_for_objects(shop.Item.objects.filter(name__startswith="a")).count()
        output("auditlogflush", "--yes")
        yield LogEntry.objects.count()

    return Job(ask, shop.stock)


@trial("django-activity-stream", "django.contrib.sites actstream", settings="SITE_ID = 1", is_copied=True)
def activity_stream(shop):
    def register():
        from actstream import registry

        registry.register(shop.User, shop.Item)

    def fill():
        from actstream import action, actions

        register()
        shop.stock()
        actions.follow(shop.user("ann"), shop.user("bob"), send_action=False)
        action.send(shop.user("bob"), verb="ate", target=shop.item("apple"))
        action.send(shop.user("cy"), verb="sold", target=shop.item("zest"))

    def ask():
        from actstream.models import followers, target_stream, user_stream

        register()
        yield [(str(each.actor), each.verb, str(each.target)) for each in user_stream(shop.user("ann"))]
        yield [each.verb for each in target_stream(shop.item("zest"))]
        yield [each.username for each in followers(shop.user("bob"))]

    return Job(ask, fill)


@trial("django-pgtrigger", "pgtrigger")
def pgtrigger(shop):
    import pgtrigger

    class Invoice(shop.Named):
        class Meta:
            triggers = [pgtrigger.Protect(name="kept", operation=pgtrigger.Delete)]

    def ask():
        yield refusal(Invoice.objects.create(name="first").delete)

    return Job(ask)


@trial("django-pghistory", "pghistory pgtrigger")
def pghistory(shop):
    import pghistory

    @pghistory.track()
    class Contract(shop.Keyed):
        name = models.TextField()

    def ask():
        contract = Contract.objects.create(name="first")
        Contract.objects.update(name="second")
        yield names(contract.events.order_by("pgh_id"))

    return Job(ask)
