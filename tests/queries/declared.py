"""Models that a test declares for itself, and what becomes of writes to them."""

from __future__ import annotations

from collections.abc import Callable
from itertools import count
from typing import Any

from django.apps.registry import Apps
from django.core.exceptions import ValidationError
from django.db import DatabaseError, models, transaction

_numbers = count()


def model_of(fields: dict[str, Any], **meta: Any) -> Any:
    options = type("Meta", (), {"app_label": "queries", "apps": Apps(), **meta})
    return type(f"Declared{next(_numbers)}", (models.Model,), {"__module__": __name__, "Meta": options, **fields})


def attempt(function: Callable[[], object]) -> str:
    try:
        with transaction.atomic():
            function()
    except (DatabaseError, ValidationError) as error:
        return type(error).__name__
    return "ok"
