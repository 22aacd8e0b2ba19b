"""Django's cache in a Raft cluster: ``BACKEND = "django_raftsqlite.cache.GroupCache"``, see docs/cache.md.

- :mod:`~.standard` has Django's interface, :mod:`~.backend` adds django-redis's, and :mod:`~.lock` is its lock.
  :mod:`~.options` reads the settings, and :mod:`~.values` signs values.
- :mod:`~.process` is one process's view of a cache, and :mod:`~.registry` finds it. :mod:`~.outage` decides how
  long a write waits, and :mod:`~.owed` keeps the keys whose writes were dropped.
- :mod:`~.ordering`, :mod:`~.transactions` and :mod:`~.restores` keep the cache in step with the site's database.
  If the two are one database, :mod:`~.joined` makes writes part of the caller's transaction.
- :mod:`~.store` accesses the node, :mod:`~.statements` has the SQL, and :mod:`~.maintenance` removes old entries.
"""

from .backend import GroupCache

__all__ = ["GroupCache"]
