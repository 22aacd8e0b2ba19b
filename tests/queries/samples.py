"""Output fields and values for the tests of single expressions."""

from __future__ import annotations

import uuid
from datetime import UTC, datetime

from django.db import models

TEXT, INTEGER, FLOAT, JSON = models.TextField(), models.IntegerField(), models.FloatField(), models.JSONField()
ONE, NOON = uuid.UUID(int=1), datetime(2024, 2, 29, 12, 30, 45, 678901, UTC)
