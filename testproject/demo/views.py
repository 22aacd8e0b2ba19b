"""The demo's own pages."""

from django import forms
from django.contrib import messages
from django.db import OperationalError
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect
from django.views.decorators.http import require_POST
from shop.models import Product

from .models import Picture

PictureForm = forms.modelform_factory(Picture, fields=["file"])


@require_POST
def upload_picture(request: HttpRequest, product: int) -> HttpResponse:
    """Replace a product's picture. In this demo, anybody may."""
    found = get_object_or_404(Product, pk=product)
    picture = Picture.objects.filter(product=found).first() or Picture(product=found)
    former = picture.file.name
    form = PictureForm(request.POST, request.FILES, instance=picture)
    try:
        if not form.is_valid():
            messages.error(request, " ".join(form.errors["file"]))
        elif not form.has_changed():
            messages.error(request, "Please choose a picture.")
        else:
            form.save()
            if former:
                picture.file.storage.delete(former)
            messages.success(request, f"{found.name} has a new picture. Every node serves it now.")
    except OperationalError as error:
        messages.error(request, f"The picture could not be saved: {error}")
    return redirect("shop:products")
