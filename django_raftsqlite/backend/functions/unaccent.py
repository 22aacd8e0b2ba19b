"""PostgreSQL's extension unaccent."""

from __future__ import annotations

from functools import cache
from typing import Final

from .unicode import read_data
from .words import strict


@cache
def _replacements() -> dict[int, str]:
    return {ord(line[0]): line[2:] for line in read_data("unaccent.txt").split("\n") if line}


def unaccent(text: str) -> str:
    """Remove accents, and spell out ligatures and typographic signs."""
    return text if text.isascii() else text.translate(_replacements())


FUNCTIONS: Final = {("pg1_unaccent", 1): strict(unaccent)}
