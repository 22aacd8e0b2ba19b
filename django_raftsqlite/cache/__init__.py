"""Django's cache in a Raft cluster: ``BACKEND = "django_raftsqlite.cache.GroupCache"``, see docs/cache.md.

- :mod:`~.standard` has Django's interface, :mod:`~.backend` adds django-redis's, and :mod:`~.lock` is its lock.
  :mod:`~.options` reads the settings, and :mod:`~.values` signs values.
- :mod:`~.failures` decides which errors reach the caller, and :mod:`~.sessions` keeps Django from hiding them.
- :mod:`~.process` is one process's access to a cache, and :mod:`~.registry` finds it.
- :mod:`~.ordering`, :mod:`~.transactions` and :mod:`~.restores` keep the cache in step with the site's database.
- :mod:`~.store` accesses the node, :mod:`~.statements` has the SQL, and :mod:`~.maintenance` removes old entries.
"""

from .backend import GroupCache

__all__ = ["GroupCache"]
