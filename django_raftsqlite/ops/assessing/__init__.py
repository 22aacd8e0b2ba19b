"""Finds what will not carry over when a site moves here, for ``manage.py raft assess`` and the system checks.

- ``sources`` finds and reads the project's Python and SQL files, none of which it runs.
- ``comparisons`` finds the code that asks for ENGINE or ``vendor``, and the code that the answer switches off.
- ``raw_sql`` finds the SQL in a file, and ``dialect`` says what SQLite makes of it.
"""
