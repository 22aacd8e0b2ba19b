"""The SQL of the SQLite setup: Django's, except where SQLite would silently lose a value or compute a wrong one.

There, a query borrows the translation of the PostgreSQL setup. Mere differences of dialect stay, such as the place of
NULL in an order. A schema always gets Django's SQL, so that plain SQLite can still use the file.

- ``compiler`` has the alias's compilers, which leave ordinary nodes to Django at once.
- ``types`` says which expressions are decimals, and that all integers have 64 bits.
- ``expressions`` is the table of the nodes that get other SQL, and ``json`` has those on the keys of JSON.
- ``assignment`` checks values on their way into a column.
- ``stored`` compares a stored decimal as the value that is read from it.
- ``columns`` converts the values of a field that a migration alters.
- ``schemas`` compares with what a schema has computed in floats, and keeps its indexes in use.
- ``inexact`` finds what a schema would compute wrongly.
"""
