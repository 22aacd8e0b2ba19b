"""A site with the writing requests of Oscar, Wagtail and Django's admin, under ``ATOMIC_REQUESTS``.

``python -m benchmarks.real`` measures each request on one node. ``python -m benchmarks.site --real`` measures the
site's rates on three hosts, beside PostgreSQL.
"""

from __future__ import annotations

from importlib.util import find_spec

VIEWS = ("page", "count", "seen", "basket", "order", "edit", "publish")


def missing() -> str | None:
    """Return what to install for this site, or None if everything is there."""
    if find_spec("oscar") and find_spec("wagtail"):
        return None
    return "Oscar and Wagtail are not installed: pip install -r benchmarks/real/requirements.txt"
