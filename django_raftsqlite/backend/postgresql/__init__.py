"""PostgreSQL's answers to ORM calls, for an alias with ``OPTIONS["compatibility"] = "postgresql"``.

Everything happens where Django writes SQL. Such an alias has its own features, operations, schema editor and
compilers, of which the SQLite setup borrows a few parts; see ``lossless``. A library's own compiler gets the
translations too.

- ``table`` marks each operation "translate", "same" or "refuse" for each type, and ``marks`` applies it to a node.
- ``translations`` maps a class of expression or lookup to the functions that write its SQL.
- ``expressions`` has those functions for ``django.db.models``, and ``contrib`` for ``django.contrib.postgres``.
- ``reader`` turns a site's own SQL into Django's expressions. ``authoring`` says which SQL is the compilers' instead.
- ``containers`` stores and reads JSON and arrays.
- ``compiler``, ``features``, ``operations`` and ``schema`` are the alias's counterparts of Django's modules.
- ``shared_compilers``, ``converters`` and ``library_compilers`` are the parts of those that both setups have.
- ``tried_packages`` knows what the queries of a few other packages mean.
- ``assignment`` checks values on their way into a column, and ``distinct`` writes ``distinct(*fields)``.
- ``guards`` tests the conditions that can raise after those that cannot.
- ``index_terms``, ``grouping`` and ``semi_joins`` choose the forms of a query for which SQLite uses an index.
- ``shortcuts`` names those forms and can switch them off. ``choosing`` keeps them only where ``probing`` shows that
  they are cheap.
- ``constraints`` and ``columns`` are parts of the schema editor.
- ``inverted`` builds and uses the indexes that stand for GIN and GiST.
- ``collation`` gives text the order of a locale, and builds the indexes for it.
- ``switching`` makes an existing database agree with the setting, and ``marker`` tells whether it does.
  ``agreement`` refuses statements until then.
- ``plain_sqlite`` finds what Django's own backend cannot do with a schema.
"""
