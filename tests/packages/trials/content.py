"""Packages for pages, their texts and their order."""

import json

from django.db import models, transaction
from django.urls import include, path

from .registry import Job, names, trial, visitor

CMS = {
    "settings": """
    SITE_ID, LANGUAGE_CODE, LANGUAGES = 1, "en", [("en", "English")]
    CMS_CONFIRM_VERSION4, CMS_TEMPLATES = True, [("page.html", "Page")]
    SILENCED_SYSTEM_CHECKS = ["treebeard.E001"]  # about django CMS's own manager, on every database
    TEMPLATES[0]["DIRS"] = [BASE_DIR]
    TEMPLATES[0]["OPTIONS"]["context_processors"] += [
        "sekizai.context_processors.sekizai",
        "cms.context_processors.cms_settings",
    ]
    MIDDLEWARE += ["cms.middleware.page.CurrentPageMiddleware", "cms.middleware.toolbar.ToolbarMiddleware"]
    """,
    "files": {
        "page.html": """
        {% load cms_tags menu_tags sekizai_tags %}{% render_block "css" %}
        {% page_attribute "page_title" %}: {% placeholder "body" %} {% show_menu 0 9 9 9 %}{% render_block "js" %}
        """
    },
    "keeps_state": True,
}
CMS_APPS = "django.contrib.sites cms menus treebeard sekizai"


def words_of(address):
    """Return the words of a page of django CMS, without its markup."""
    from django.utils.html import strip_tags

    return strip_tags(visitor(path("", include("cms.urls"))).get(address).content.decode()).split()


def new_page(title, parent=None):
    from cms.api import create_page

    with transaction.atomic():
        return create_page(title, "page.html", "en", parent=parent, in_navigation=True)


@trial("django-cms", CMS_APPS, **CMS)
def cms(_shop):
    def fill():
        visitor(path("", include("cms.urls")))
        fruit = new_page("Fruit")
        for title in ("Pears", "Apples"):
            new_page(title, fruit)
        words_of("/fruit/pears/")  # which caches the page and the menu

    def ask():
        from cms.models import Page

        yield words_of("/fruit/pears/")
        pears, apples = (Page.objects.get(urls__slug=slug) for slug in ("pears", "apples"))
        with transaction.atomic():
            apples.move_page(pears, "left")
        apples.clear_cache(menu=True)
        yield words_of("/fruit/pears/")

    return Job(ask, fill)


@trial("djangocms-text", f"{CMS_APPS} djangocms_text", **CMS)
def cms_text(_shop):
    def fill():
        from cms.api import add_plugin

        visitor(path("", include("cms.urls")))
        body = new_page("Fruit").get_placeholders("en").get(slot="body")
        for text, position in (("<p>Pears </p>", "last-child"), ("<p>Äpfel </p><script>x</script>", "first-child")):
            add_plugin(body, "TextPlugin", "en", position, body=text)

    def ask():
        yield words_of("/fruit/")

    return Job(ask, fill)


@trial("django-admin-sortable2", "adminsortable2")
def admin_sortable(shop):
    class Slide(shop.Named):
        place = models.PositiveIntegerField(default=0)

        class Meta:
            ordering = ("place",)

    def ask():
        from adminsortable2.admin import SortableAdminMixin
        from django.contrib import admin

        site = admin.AdminSite("slides")
        site.register(Slide, type("SlideAdmin", (SortableAdminMixin, admin.ModelAdmin), {}))
        client = visitor(path("slides/", site.urls))
        client.force_login(shop.user("ann", is_staff=True, is_superuser=True))
        for number, name in enumerate("abc", 1):
            key = {"id": f"{number:032d}"} if shop.HAS_UUIDS else {}
            client.post("/slides/shop/slide/add/", {"name": name, **key})
        yield list(Slide.objects.values_list("name", "place"))
        moved = [[str(each.pk), each.place % 3 + 1] for each in Slide.objects.all()]
        address = "/slides/shop/slide/adminsortable2_update/"
        yield client.post(address, json.dumps({"updatedItems": moved}), "application/json").status_code
        yield names(Slide.objects.all())

    return Job(ask)
