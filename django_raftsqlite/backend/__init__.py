"""Adapts Django to the core. ``base.py`` in the package's root assembles these parts.

- ``configuration`` reads the settings, and ``nodes`` finds the aliases and their nodes. ``web`` opens those in a web
  server.
- The counterparts of Django's SQLite backend: ``client``, ``compiler``, ``creation``, ``features``,
  ``introspection``, ``operations``, ``placeholders``, and ``schema`` with ``migrating``.
- ``postgresql`` gives PostgreSQL's answers, if the settings ask for them. Its SQL calls ``functions``.
  ``lossless`` borrows those of its translations without which SQLite would lose a value.
- ``prepared`` keeps the SQL that the compilers of both setups have written for each shape of query.
- ``consistency`` has the read levels, ``tokens`` the sessions' tokens, and ``retrying`` repeats a transaction.
- ``locking_subqueries`` takes the row locks that a write's subquery asks for.
- ``cascades`` deletes the chains of rows that are too long for SQLite's own cascade.
- ``own_sql`` tells SQL that was written for SQLite from a site's SQL, which the PostgreSQL setup reads.
- ``cached_tables`` finds the writes of batches and of the HTTP API that django-cachalot would miss.
- ``gateway`` is the services' only way to the core.
"""
