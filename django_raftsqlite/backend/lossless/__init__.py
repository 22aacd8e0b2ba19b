"""The SQL of the SQLite setup: Django's, except that decimals are exact, and that times and JSON keep their values.

For those, a query borrows translations of the PostgreSQL setup, but none of its refusals. A schema always gets
Django's SQL, so that plain SQLite can still use the file.

- ``compiler`` has the alias's compilers, which leave ordinary nodes to Django at once.
- ``types`` says which expressions are decimals. ``dialect`` hands such rules to the borrowed translations.
- ``expressions`` is the table of the nodes that get other SQL. ``decimals``, ``times`` and ``json`` write it.
- ``marked`` keeps the type of a JSON key on its way through subqueries and unions.
- ``assignment`` checks values on their way into a column.
- ``stored`` compares a stored decimal as the value that is read from it.
- ``generated`` computes a generated time or JSON value again, if the schema has lost a part of it.
- ``columns`` converts the values of a field that a migration alters.
- ``schemas`` compares with what a schema has computed in floats, and keeps its indexes in use.
- ``inexact`` finds what a schema would compute wrongly.
"""
