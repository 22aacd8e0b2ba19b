"""The system checks of the stemmer that full-text search needs."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from typing import Any, Final

from django.apps import apps
from django.core import checks
from django.db import router

from ..assessing import sources
from ..sqlite.determinism.stemmer import NO_STEMMER, stemmer_version

_SEARCHES: Final = ("SearchVector", "SearchQuery", "SearchRank", "SearchHeadline", "__search")


def of_stemmer(alias: str, settings_dict: dict[str, Any]) -> list[checks.CheckMessage]:
    """Warn if a site searches without a stemmer, or stores vectors with another one than PostgreSQL 15 has."""
    if settings_dict.get("OPTIONS", {}).get("compatibility") != "postgresql":
        return []
    from ..postgresql.expressions.search import search_type  # noqa: PLC0415 - other aliases need none of it
    from ..postgresql.expressions.types import column_field  # noqa: PLC0415

    models = [model for model in apps.get_models() if router.allow_migrate_model(alias, model)]
    fields = [each for model in models for each in model._meta.local_fields if not each.is_relation]
    vectors = [str(field) for field in fields if search_type(column_field(field)) == "tsvector"]
    if stemmer_version() == NO_STEMMER and (use := ", ".join(vectors) or next(_searches(), None)):
        return [
            checks.Warning(
                f"No stemmer is installed, so full-text search raises an error, as for {use}.",
                hint='Run pip install "snowballstemmer>=2.2,<3" on all machines. Only the configuration "simple" '
                "works without it.",
                id="raftsqlite.W066",
            )
        ]
    if not vectors or stemmer_version().startswith("2.2."):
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


def _searches() -> Iterator[str]:
    """Yield the places where the project's source calls a search expression or names the lookup ``search``."""
    files = sources.python_files(sources.project_folders())
    for source in sources.mentioning(files, re.compile("|".join(_SEARCHES).encode()).search):
        for node in source.nodes:
            if isinstance(node, ast.Call | ast.keyword | ast.Constant):
                name = sources.last_name(node) or getattr(node, "arg", None) or getattr(node, "value", None)
                if isinstance(name, str) and name.isidentifier() and name.endswith(_SEARCHES):
                    yield f"{sources.shown(source.path)}:{node.lineno}"
