"""The features of an alias that answers as PostgreSQL does."""

from __future__ import annotations

from ..features import DatabaseFeatures as PlainFeatures


class DatabaseFeatures(PlainFeatures):
    """The flags that differ from those of an alias without the setting."""

    supports_covering_indexes = True
    supports_nulls_distinct_unique_constraints = True
