"""Random ORM queries, run on PostgreSQL and on an alias with ``"compatibility": "postgresql"``.

- ``grammar.py``: templates of ORM code with typed holes, and the random trees that fill them.
- ``tables.py`` and ``models.py``: the tables, and their random rows.
- ``features/``: one module for each family of templates. All modules in that folder are loaded.
- ``cells.py``: a query for each cell of the table of types and operations, from which ``features/table.py`` draws.
- ``journeys/``: random values that pass ``raft copy`` and ``raft compatibility``.
- ``raw_statements.py``: random raw SQL, on the tables of ``deals.py``.
- ``beside_sqlite.py``: the same queries in the SQLite setup, beside Django's own backend.
- ``databases.py``: the two databases, and ``Databases.same()`` for tests that are written by hand.
- ``cases.py``: runs one seed on both databases, and shrinks a failure.
- ``differences.py``: recognizes the differences that the manual lists.
"""
