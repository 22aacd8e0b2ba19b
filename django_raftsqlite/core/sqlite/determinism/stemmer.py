"""The version of the stemmer, on which the results of full-text search depend, and which members compare."""

from functools import cache
from importlib import import_module
from importlib.metadata import PackageNotFoundError, version
from typing import Final

STEMMER: Final = "stemmer"
"""The stemmer's name in the handshake, and among the capabilities that a statement uses."""
STEMMING_FUNCTIONS: Final = (
    "pg1_to_tsvector",
    "pg1_to_tsquery",
    "pg1_plainto_tsquery",
    "pg1_phraseto_tsquery",
    "pg1_websearch_to_tsquery",
    "pg1_ts_headline",
)
NO_STEMMER: Final = "none"
_PACKAGE: Final = "snowballstemmer"


def _installed() -> str:
    try:
        return version(_PACKAGE)
    except PackageNotFoundError:
        return NO_STEMMER


@cache
def stemmer_version() -> str:
    """Return the version that was installed when this process first asked, or :data:`NO_STEMMER`."""
    return _installed()


@cache
def require_stemmer() -> None:
    """Import the stemmer whose version this process tells the other members, or raise ImportError.

    While an entry is applied, an ImportError is a fault of this node, and never becomes the statement's result.
    """
    if _installed() == NO_STEMMER:
        raise ImportError(
            'full-text search in a language needs a stemmer: run pip install "snowballstemmer>=2.2,<3" on all '
            "machines, and restart the site"
        )
    if _installed() != stemmer_version():
        raise ImportError(f"{_PACKAGE} was installed or changed while this process ran: restart the site")
    import_module(_PACKAGE)
