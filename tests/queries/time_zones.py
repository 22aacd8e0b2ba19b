"""Databases that store times in another zone than UTC."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from django.db import models
from django.test import override_settings

from .models import Model


@contextmanager
def storing_in(databases: Any, zone: str, *, use_tz: bool) -> Iterator[None]:
    def reset(name: str | None) -> None:
        for each in databases:
            each.close()
            each.settings_dict["TIME_ZONE"] = name
            for cached in ("timezone", "timezone_name"):
                vars(each).pop(cached, None)

    try:
        with override_settings(USE_TZ=use_tz, TIME_ZONE="Europe/Berlin" if use_tz else zone):
            reset(zone if use_tz else None)
            yield
    finally:
        reset(None)


class Appointment(Model):
    when = models.DateTimeField()

    class Meta:
        app_label = "queries"
