"""Gives the trials' models a short label."""

from django.apps import AppConfig


class ShopConfig(AppConfig):
    name = "trials"
    label = "shop"
