"""A model without a table, which exists because Django attaches permissions only to models."""

from __future__ import annotations

from typing import Any

from django.db import models

from .backend.web.access import PERMISSIONS

__all__ = ["Raft"]


class _Nothing(models.Manager[Any]):
    """A manager that returns no rows without a query, for programs such as dumpdata that visit all models."""

    def get_queryset(self) -> models.QuerySet[Any]:
        return super().get_queryset().none()


class Raft(models.Model):
    """The cluster, as the subject of the admin page's permissions."""

    objects = _Nothing()

    class Meta:
        managed = False
        base_manager_name = "objects"
        default_permissions = ()
        permissions = PERMISSIONS
        verbose_name = verbose_name_plural = "Raft"
