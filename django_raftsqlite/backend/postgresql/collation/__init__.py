"""The order of text under ``OPTIONS["collation"]``, and PostgreSQL's usual collations.

Under the option, a query sorts and compares the keys of ``functions.collation`` instead of the texts. Columns keep
their bytes and their equality, and the SQL of constraints, indexes and generated columns does not change.

- ``names`` finds what the name of a collation means, and ``derivation`` which collation an expression has.
- ``expressions`` holds the translations, and ``queries`` the part of the compiler of SELECT.
- ``companions`` derives, from each index with text, an index on the keys, its *companion*.
- ``editor`` creates and drops the companions as the schema changes.
"""
