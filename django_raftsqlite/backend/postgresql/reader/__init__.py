"""Reads the SQL that Django did not write: a cursor's statements, and a site's own expressions.

PostgreSQL's parser gives a tree. The reader finds each name and type, and turns the tree into Django's expressions,
which the ORM's translations then write for SQLite. It knows only what ``listing`` lists, and refuses the rest with an
error that names the construct. All this happens before the driver gets the statement, so the log holds SQLite's SQL,
which every member can replay.

The ways in:

- ``statements`` prepares a cursor's statement, once for each text. ``results`` gives its rows psycopg's types.
- ``series`` prepares the statements of a batch.
- ``own_expressions`` reads a ``RawSQL``, or a class with its own SQL. ``stand_ins`` gets that SQL from the class.
- ``arithmetic`` reads a template that computes a decimal, which is all that the SQLite setup needs.
- ``examining`` says what would happen to a text, without a database, for ``raft assess``.
- ``embedded`` finds the ORM's SELECT within a site's SQL.
- ``sqlites`` recognizes SQLite's SQL, which runs unchanged.

From the text to Django's expressions:

- ``parser`` is the only module that knows the binding of libpg_query. ``texts`` parses a text with its parameters.
- ``selects``, ``sources``, ``writes`` and ``definitions`` read the clauses, and ``rows`` writes a SELECT.
- ``expressions`` reads the nodes of an expression, and ``labels`` names a result's columns.
- ``operators``, ``comparisons``, ``patterns``, ``containers`` and ``subqueries`` have the operators.
- ``functions``, ``moments``, ``aggregates`` and ``set_functions`` have the functions, and ``signatures`` picks one.
- ``conversions`` has PostgreSQL's casts, and its rules for mixed types.

What those share:

- ``scopes`` has the names that an expression can see, and ``tables`` finds a table's columns.
- ``datatypes`` has a field for each type, and ``nodes`` the few expressions that Django lacks.
- ``parameters`` stands for the values of a later execution, and ``values`` spells a value as its column does.
- ``errors`` has the exceptions.
"""
