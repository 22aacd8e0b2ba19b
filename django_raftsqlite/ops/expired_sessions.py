"""Makes ``clearsessions`` delete in batches. Django's single DELETE would keep all other writers waiting."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, wraps
from typing import Any, Final

from django.contrib.sessions.backends.db import SessionStore
from django.db import connections, router
from django.db.models import QuerySet
from django.utils import timezone

from ..backend.gateway.connections import has_node

BATCH_ROWS: Final = 1500
"""The most sessions that one transaction deletes.

It exceeds 1,000, so that the DELETE is a large statement. That takes less time than locking 1,000 rows one by one.
"""


@cache
def clear_in_batches() -> None:
    """Wrap the method of Django's session engine, once in each process."""
    store: Any = SessionStore
    store.clear_expired = classmethod(_in_batches(store.clear_expired.__func__))


def _in_batches(clear_at_once: Callable[[Any], None]) -> Callable[[Any], None]:
    @wraps(clear_at_once)
    def clear_expired(store: Any) -> None:
        model = store.get_model_class()
        alias = router.db_for_write(model)
        expired = model.objects.using(alias).filter(expire_date__lt=timezone.now())
        # A queryset with its own delete() may only mark the rows, and the batches would then never end.
        if has_node(connections[alias]) and type(expired).delete is QuerySet.delete:
            while _delete_batch(expired):
                pass
        else:
            clear_at_once(store)

    return clear_expired


def _delete_batch(expired: Any) -> bool:
    """Delete some expired sessions, except those that a visitor has renewed meanwhile. Return whether any went."""
    return bool(expired.filter(pk__in=expired.values("pk")[:BATCH_ROWS]).delete()[0])
