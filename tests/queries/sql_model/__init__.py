"""Random SQL for PostgreSQL and random expressions of a site's own, run on PostgreSQL and in the PostgreSQL setup.

- ``models.py`` and ``tables.py``: the tables, their rows, and the columns that each alias offers.
- ``grammar.py``: templates with typed holes, and the random trees that fill them.
- ``values.py``, ``expressions.py``, ``specialties.py``, ``statements.py`` and ``orm.py``: the templates. A new
  function is one line.
- ``cases.py``: turns a seed into Python code, and a failed case into simpler ones.
- ``ways.py``: what that code calls, which are the ways in which SQL reaches a database.
- ``runner.py``: runs a case on both databases, and judges the answers.
- ``differences.py``: compares answers, and recognizes the differences that the manual lists.
"""

from .. import databases  # noqa: F401  # sets Django up, which the models need
