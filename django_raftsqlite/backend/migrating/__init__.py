"""What the schema editor and `migrate` do differently from Django's SQLite backend.

- ``in_place`` avoids a table's rebuild, and ``rebuild`` runs it. ``undeclared`` keeps what the model does not know,
  and ``losses`` refuses a rebuild that loses anything else.
- ``stored`` reads the schema, ``declarations`` the model, and ``comparing`` finds their differences.
- ``dropping``, ``sequences`` and ``skipping`` handle a migration's own SQL, and ``trial`` tries all migrations.
- ``stubs`` recognizes the indexes that only stand for others.
- ``watches`` keeps the change feed's triggers on the watched tables.
- ``foreign_keys`` chooses the tables to check at the end. ``advice`` tells the person who migrates.
"""
