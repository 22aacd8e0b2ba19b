"""Names the stored search vectors that the target of a copy would have computed differently."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from ..postgresql.functions.search.configurations import DEFAULT, configuration
from .engines import Postgresql
from .plan import Plan

_PROBES = {"english": "added", "german": "haeuser", "dutch": "gelopen"}
"""Words whose stems have changed between releases of Snowball."""


def stale_vectors(plan: Plan) -> Iterator[str]:
    """Yield a note if the two sides of a copy search differently, and it has vectors that are not generated."""
    fields = [
        old.label(place)
        for old, new in plan.pairs
        for place, column in enumerate(old.columns)
        if old.engine.tables[old.name][column] == "tsvector" and (new.name, column) not in new.engine.generated
    ]
    for server in (plan.source, plan.target) if fields else ():
        if isinstance(server, Postgresql) and (reasons := " and ".join(_differences(server))):
            yield (
                f"Searches may miss copied rows, because {server.alias} has {reasons}. After the copy, compute these "
                f"vectors again, as in update(vector=SearchVector(...)): {', '.join(fields)}."
            )


def _differences(server: Postgresql) -> Iterator[str]:
    ((default,),) = server.run("SELECT get_current_ts_config()::text")
    if default != DEFAULT:
        yield f"the default search configuration {default}"
    for (name,) in server.run("SELECT cfgname FROM pg_ts_config WHERE cfgnamespace <> 'pg_catalog'::regnamespace"):
        yield f"its own search configuration {name}"
    with suppress(ImportError):  # a site without a stemmer searches for no stems
        for language, word in _PROBES.items():
            ((theirs,),) = server.run("SELECT strip(to_tsvector(%s::regconfig, %s))::text", language, word)
            if theirs.strip("'") not in configuration(language).lexemes(word):
                yield "another version of the stemmer"
                return
