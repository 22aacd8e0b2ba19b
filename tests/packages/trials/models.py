"""The models of every trial, and then those of the one that the variable TRIAL names."""

import os
import sys
import uuid
from decimal import Decimal

from django.contrib.auth.models import AbstractUser
from django.db import models

from . import all_trials

HAS_UUIDS = os.environ["KEYS"] == "uuid"


class Keyed(models.Model):
    if HAS_UUIDS:
        id = models.UUIDField(primary_key=True, default=uuid.uuid4)

    class Meta:
        abstract = True


class Named(Keyed):
    name = models.CharField(max_length=40)

    class Meta:
        abstract = True

    def __str__(self):
        return self.name


class User(Keyed, AbstractUser):
    pass


class Item(Named):
    price = models.DecimalField(max_digits=8, decimal_places=2, null=True)


def stock():
    """Store items whose order, case and prices tell PostgreSQL's answers from SQLite's."""
    for name, price in {"apple": "3.00", "Banana": "9.90", "Éclair": "0.10", "zest": None}.items():
        Item.objects.create(name=name, price=price and Decimal(price))


def item(name):
    return Item.objects.get(name=name)


def user(name, **more):
    """Return the user of this name, whose password is "secret", and create it if need be."""
    return User.objects.filter(username=name).first() or User.objects.create_user(name, password="secret", **more)


JOB = all_trials()[os.environ["TRIAL"]].define(sys.modules[__name__])
