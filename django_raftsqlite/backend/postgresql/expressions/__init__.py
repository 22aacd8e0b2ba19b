"""The translations of the expressions and lookups of ``django.db.models``. ``translations.ORDER`` lists them.

- ``types`` finds the type that PostgreSQL gives an expression, ``memo`` remembers it, and ``sql`` composes SQL.
- ``dialects`` has the rules that differ when the SQLite setup uses a translation.
- ``decimals`` computes `numeric` exactly, and ``numbers`` checks integers and floats.
- ``casts`` converts between types, also where the branches of an expression differ.
- ``text`` and ``times`` hold the lookups and functions on those types, and ``now`` the present time.
- ``rewriting`` says when a query gets quicker SQL than a schema. ``quick_decimals`` writes that SQL with ``units``
  and ``totals``. ``quick_times`` and ``days`` write it with ``zones``.
- ``wide_decimals`` fits values into fields of more than 15 digits, and ``long_columns`` reads all their digits.
- ``search`` holds the functions of full-text search and trigrams, and ``float4`` the type of their results.
- ``comparisons`` compares and sorts, and checks that a subquery gives one value.
- ``own_sql`` writes a site's own expressions, and ``formulas`` asks the reader what they mean.
- ``json`` holds the keys and lookups of JSON.
- For JSON and arrays, ``containers`` converts and ``by_value`` compares.
- ``collecting`` holds the aggregates that SQLite lacks, such as ``ArrayAgg``.
- ``unchanged`` names the operations that keep Django's SQL where no translation takes them.
"""

from . import times  # noqa: F401 - it adds to the exact forms of decimals, which converters read too
