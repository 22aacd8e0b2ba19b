"""What the demo adds to the shop's products and orders."""

from django.core.validators import FileExtensionValidator
from django.db import models
from shop.models import Order, Product

from django_raftsqlite.storage import validate_size


class Picture(models.Model):
    """A product's picture, which is uploaded on one node and served by all."""

    product = models.OneToOneField(Product, models.CASCADE)
    file = models.FileField(
        upload_to="products/",
        validators=[FileExtensionValidator(["avif", "gif", "jpeg", "jpg", "png", "svg", "webp"]), validate_size],
    )

    def __str__(self):
        return self.file.name


class Parcel(models.Model):
    """An order that a task has packed, and the node on which that task ran."""

    order = models.OneToOneField(Order, models.CASCADE)
    node = models.CharField(max_length=80)

    def __str__(self):
        return f"Parcel of order {self.order_id}"
