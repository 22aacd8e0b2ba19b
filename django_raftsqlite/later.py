"""Queued writes whose result the caller does not need, such as ``last_seen``, page views and log lines.

::

    later.update(User.objects.filter(pk=user.pk), last_login=now())
    later.insert(PageView(path=request.path))

They return None at once, go out in this order, and wait neither for the cluster nor for whoever holds the write
lease. Within ``atomic()`` they go out after its COMMIT, or never. What the cluster cannot take in time is dropped,
and counted in the metrics.
"""

from __future__ import annotations

import logging
from typing import Any

from django.core.exceptions import EmptyResultSet
from django.db import DEFAULT_DB_ALIAS, OperationalError, router
from django.db.models import Manager, Model, QuerySet
from django.db.models.sql import InsertQuery, UpdateQuery

from . import batches
from .backend.gateway.batches import OUTAGES
from .batches import flush
from .signals import send_later_failed

__all__ = ["flush", "insert", "update"]

logger = logging.getLogger("django_raftsqlite.batches")


def update(queryset: QuerySet[Any] | Manager[Any], **values: Any) -> None:
    """Queue ``queryset.update(**values)``, and return at once, without the number of rows.

    ``F()`` expressions and filters on other tables work as usual.
    """
    rows: Any = queryset.all()
    if rows.query.is_sliced or rows.query.combinator or rows.query.distinct_fields:
        raise TypeError("later.update() does not support slices, union() or distinct(*fields)")
    rows._for_write = True
    query = rows.query.chain(UpdateQuery)
    query.add_update_values(values)
    if query.related_updates:
        raise TypeError("later.update() cannot write fields that are in a parent's table: update the parent's rows")
    query.annotations = {}
    query.select_for_update = False
    query.clear_select_clause()
    query.clear_ordering(force=True)
    try:
        sql, parameters = query.get_compiler(rows.db).as_sql()
    except EmptyResultSet:
        return
    if sql:
        _send(rows.model, sql, parameters, rows.db)


def insert(instance: Model, *, using: str | None = None) -> None:
    """Queue the insert of an object. It fills in no primary key, and sends no signals.

    It supports no multi-table inheritance, ``order_with_respect_to``, or UUID key of None.
    """
    model = type(instance)
    meta = (model._meta.concrete_model or model)._meta
    if meta.parents:
        raise TypeError(
            f"later.insert() cannot write a {meta.object_name}, whose fields are in several tables: use save()"
        )
    instance._prepare_related_fields_for_save(operation_name="later.insert")  # type: ignore[attr-defined]
    keyed = instance.pk is not None
    fields = [f for f in meta.local_concrete_fields if not f.generated and (keyed or f is not meta.auto_field)]
    alias = using or router.db_for_write(model, instance=instance) or DEFAULT_DB_ALIAS
    query = InsertQuery(model)
    query.insert_values(fields, [instance])
    ((sql, parameters),) = query.get_compiler(alias).as_sql()
    _send(model, sql, parameters, alias)


def _send(model: type[Model], sql: str, parameters: Any, using: str) -> None:
    def failed(error: Exception) -> None:
        if isinstance(error, OperationalError) and isinstance(error.__cause__, OUTAGES):
            return  # counted, and in the log
        code = batches.code_of(error)
        logger.error("later: a write of %s failed with %s", model._meta.label, code)
        send_later_failed(using, model, code)

    batches._Sent(using, atomic=True, timeout=None, failed=failed, paced=False).send([(sql, tuple(parameters))])
