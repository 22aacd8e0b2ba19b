"""Django's cache in a Raft group: ``BACKEND = "django_raftsqlite.cache.GroupCache"``, see docs/cache.md.

:mod:`~.backend` is what Django calls, :mod:`~.process` what a process knows of a cache, :mod:`~.store` the way to
its node, :mod:`~.statements` its SQL, :mod:`~.upkeep` what is thrown away, :mod:`~.values` how values are kept, and
:mod:`~.lock` a lock on top of it. :mod:`~.memory` stands in for the node in tests without a database.
"""

from .backend import GroupCache

__all__ = ["GroupCache"]
