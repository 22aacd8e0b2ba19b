"""The translations of ``django.contrib.postgres``, which needs psycopg and is imported only if the site uses it."""
