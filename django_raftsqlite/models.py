"""A model without a table: Django keeps permissions, and to whom they were granted, for those of models only."""

from __future__ import annotations

from typing import Any

from django.db import models

from .web.access import PERMISSIONS

__all__ = ["Raft"]


class _Nothing(models.Manager[Any]):
    """Returns no rows, and asks no table for them, for programs that go through all models, as dumpdata does."""

    def get_queryset(self) -> models.QuerySet[Any]:
        return super().get_queryset().none()


class Raft(models.Model):
    """The Raft group, as something that may be looked at and acted on."""

    objects = _Nothing()

    class Meta:
        managed = False
        base_manager_name = "objects"
        default_permissions = ()
        permissions = PERMISSIONS
        verbose_name = verbose_name_plural = "Raft"
