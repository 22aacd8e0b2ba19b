"""The README's two setups, as the ``OPTIONS`` of a database. Tests and benchmarks take them from here.

Copy one before you change it, or give it to Django: ``{**setups.POSTGRESQL, "timeout": 5}``.
"""

from __future__ import annotations

from typing import Any

POSTGRESQL: dict[str, Any] = {"compatibility": "postgresql", "collation": "en_US"}
"""For a PostgreSQL site or a new project. It implies read committed."""
SQLITE: dict[str, Any] = {}
"""For a SQLite site: only the ``ENGINE`` line. Transactions are serializable."""
RECOMMENDED = {"postgresql": POSTGRESQL, "sqlite": SQLITE}

BACK_TO_BARE = dict.fromkeys(POSTGRESQL)
"""Options for a cluster of the test project that unset the project's own."""

VARIABLE = "TESTPROJECT_OPTIONS"
"""Gives new processes of the test project other options than POSTGRESQL, as JSON. The mark `setups` sets it."""
