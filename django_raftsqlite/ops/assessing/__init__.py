"""Finds what will not carry over when a site moves here, for ``manage.py raft assess`` and the system checks.

- ``sources`` finds and reads the project's Python and SQL files, none of which it runs.
- ``comparisons`` finds the code that asks for ENGINE or ``vendor``, and the code that the answer switches off.
- ``ilike`` finds the code that chooses ILIKE by that answer.
- ``raw_sql`` finds the SQL in a file. ``dialect`` asks the reader of SQL or ``empty_database`` what happens to it,
  and ``advice`` says what to write instead.
"""
