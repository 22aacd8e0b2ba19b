"""The README's two setups, as the ``OPTIONS`` of a database. Tests and benchmarks take them from here.

Copy one before you change it, or give it to Django: ``{**setups.POSTGRESQL, "timeout": 5}``.
"""

from __future__ import annotations

from typing import Any

POSTGRESQL: dict[str, Any] = {"compatibility": "postgresql", "collation": "en_US"}
"""For a PostgreSQL site or a new project. It implies read committed and current reads."""
SQLITE: dict[str, Any] = {"reads": "current"}
"""For a SQLite site. Transactions are serializable."""
RECOMMENDED = {"postgresql": POSTGRESQL, "sqlite": SQLITE}

BARE: dict[str, Any] = {}
"""Only the ``ENGINE`` line, which the README does not recommend: serializable transactions and local reads."""
BACK_TO_BARE = dict.fromkeys(POSTGRESQL)
"""Options for a cluster of the test project that unset the project's own."""
BY_NAME = {**RECOMMENDED, "bare": BARE}

VARIABLE = "TESTPROJECT_OPTIONS"
"""Gives new processes of the test project other options than POSTGRESQL, as JSON. The mark `setups` sets it."""
