"""Raw SQL in the PostgreSQL setup: the statements of a cursor, and the parts in ``RawSQL`` and ``extra()``.

Raw SQL is not translated. It gets the ORM's spelling of values, patterns and orders, and is refused where SQLite
would still give another answer. That happens before the driver, so the log holds SQL that every member replays.

- ``authors`` tells raw SQL from that of Django and of this package.
- ``outline`` divides a text into operands, and ``scopes`` finds the fields that those stand for.
- ``joins`` finds the columns that USING and NATURAL compare.
- ``merging`` finds the JSON that DISTINCT and unions compare.
- ``randomness`` tells PostgreSQL's random() from SQLite's.
- ``tables`` finds a table's fields, in the models or in the database.
- ``review`` has the rules. It asks ``reading`` about the grammar, ``numbers`` about arithmetic, and ``functions``.
- ``parameters`` checks the values of each execution, and ``values`` spells a value as its column does.
- ``entry`` applies all that to a statement or an expression.
"""
