"""Packages that keep visitors' files."""

import io
from contextlib import suppress
from pathlib import Path

from django import forms
from django.core.exceptions import ImproperlyConfigured
from django.core.files.base import ContentFile
from django.db import models
from django.http import HttpResponse
from django.urls import path

from .registry import Job, cookies_of, keep, output, returning_visitor, trial, visitor


def picture():
    from PIL import Image

    drawn = io.BytesIO()
    Image.new("RGB", (40, 20), "teal").save(drawn, "PNG")
    return ContentFile(drawn.getvalue(), "pier.png")


@trial("django-formtools", "formtools", keeps_state=True)
def formtools(_shop):
    class Upload(forms.Form):
        scan = forms.FileField()

    class Confirm(forms.Form):
        sure = forms.BooleanField()

    def page():
        from django.core.files.storage import default_storage
        from formtools.wizard.views import SessionWizardView

        class Apply(SessionWizardView):
            file_storage = default_storage

            def done(self, form_list, **_):
                return HttpResponse(form_list[0].cleaned_data["scan"].read())

        return path("apply/", Apply.as_view([Upload, Confirm]))

    def upload(text):
        client = visitor(page())
        client.post("/apply/", {"apply-current_step": "0", "0-scan": ContentFile(text, "scan.pdf")})
        return client

    def ask():
        for client in (upload(b"Ben's passport"), returning_visitor(page())):
            yield client.post("/apply/", {"apply-current_step": "1", "1-sure": "on"}).content

    return Job(ask, lambda: keep(cookies=cookies_of(upload(b"Ada's passport"))))


@trial(
    "django-filer",
    "easy_thumbnails filer",
    keeps_state=True,
    apart=True,
    beside=("easy-thumbnails==2.10.1", "py-svg-hush"),
)
def filer(_shop):
    def fill():
        from filer.models import File, Folder, Image

        folder = Folder.objects.create(name="Holiday", parent=Folder.objects.create(name="2027"))
        Image.objects.create(file=picture(), original_filename="pier.png", folder=folder)
        with suppress(ImproperlyConfigured):  # on a cluster, whose machines do not share that folder
            File.objects.create(is_public=False, file=ContentFile(b"private", "letter.txt"))

    def ask():
        from filer.models import File, Folder

        (image,) = Folder.objects.get(name="Holiday").files
        yield type(image).__name__, image.width, [each.name for each in image.logical_path]
        yield image.file.read() == picture().read()
        yield all(each.file.read() == b"private" for each in File.objects.filter(is_public=False))

    return Job(ask, fill)


@trial("easy-thumbnails", "easy_thumbnails", keeps_state=True)
def easy_thumbnails(shop):
    class Photo(shop.Keyed):
        file = models.ImageField()

    def thumbnailer():
        from easy_thumbnails.files import get_thumbnailer

        return get_thumbnailer(Photo.objects.get().file)

    def fill():
        Photo.objects.create(file=picture())
        thumbnailer().get_thumbnail({"size": (10, 10)})

    def ask():
        made = thumbnailer().get_existing_thumbnail({"size": (10, 10)})
        yield made.width, made.height, made.storage.exists(made.name)
        yield thumbnailer().get_existing_thumbnail({"size": (8, 8)})

    return Job(ask, fill)


@trial(
    "django-unused-media",
    "django_unused_media",
    settings="""
    STORAGES["default"] = {"BACKEND": "django.core.files.storage.FileSystemStorage"}
    DATABASES.pop("files", None)
    MEDIA_ROOT = f"{BASE_DIR}/media-{os.environ['DJANGO_SETTINGS_MODULE']}"
    """,
)
def unused_media(shop):
    class Scan(shop.Keyed):
        file = models.FileField()

    def ask():
        from django.conf import settings

        for name in ("used.pdf", "unused.pdf"):
            Scan.objects.create(file=ContentFile(b"a scan", name))
        Scan.objects.filter(file="unused.pdf").delete()
        output("cleanup_unused_media", "--noinput", "--minimum-file-age=0")
        yield [each.name for each in Path(settings.MEDIA_ROOT).iterdir()]

    return Job(ask)
