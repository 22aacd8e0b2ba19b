"""The schema editor of an alias that answers as PostgreSQL does."""

from __future__ import annotations

from ..schema import DatabaseSchemaEditor as PlainSchemaEditor


class DatabaseSchemaEditor(PlainSchemaEditor):
    """The schema editor that creates every constraint which a model declares."""
