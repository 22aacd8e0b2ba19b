"""The newest protocol, where the deploy steps in users' repositories ask each release for it.

This folder has nothing else. The SQLite layer is ``core/sqlite/``.
"""

from ..core.common.protocols import NEWEST

__all__ = ["NEWEST"]
