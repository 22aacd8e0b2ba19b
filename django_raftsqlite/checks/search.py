"""The system check of the stemmer that fills a site's search vectors."""

from __future__ import annotations

from typing import Any

from django.apps import apps
from django.core import checks
from django.db import router

from ..sqlite.determinism.stemmer import NO_STEMMER, stemmer_version


def of_stemmer(alias: str, settings_dict: dict[str, Any]) -> list[checks.CheckMessage]:
    """Warn if vectors are stored, and the installed stemmer is not the one that PostgreSQL 15 has."""
    if settings_dict.get("OPTIONS", {}).get("compatibility") != "postgresql":
        return []
    from ..postgresql.expressions.search import search_type  # noqa: PLC0415 - other aliases need none of it
    from ..postgresql.expressions.types import column_field  # noqa: PLC0415

    models = [model for model in apps.get_models() if router.allow_migrate_model(alias, model)]
    fields = [each for model in models for each in model._meta.local_fields if not each.is_relation]
    vectors = [str(field) for field in fields if search_type(column_field(field)) == "tsvector"]
    if not vectors or stemmer_version() == NO_STEMMER or stemmer_version().startswith("2.2."):
        return []
    return [
        checks.Warning(
            f"snowballstemmer {stemmer_version()} stems some words differently than PostgreSQL 15, so a search "
            f"misses them in vectors that were made earlier: {', '.join(vectors)}.",
            hint='Run pip install "snowballstemmer>=2.2,<3". To keep this version, compute all vectors again, and '
            "silence this check.",
            id="raftsqlite.W057",
        )
    ]
