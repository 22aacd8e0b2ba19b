"""The translations of the expressions and lookups of ``django.db.models``."""
