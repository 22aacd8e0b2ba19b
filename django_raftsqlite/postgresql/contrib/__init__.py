"""The translations of ``django.contrib.postgres``, which needs psycopg and is imported only if the site uses it."""

from . import arrays, others, search  # noqa: F401 - they fill the table
