"""Random interleavings of ORM transactions, run on three nodes and on PostgreSQL, which is the test oracle.

- ``models.py`` and ``operations.py``: a small shop, and what its code does. Only client processes import them.
- ``client.py``: a thread that runs a random program, and pauses before each SQL statement.
- ``busy.py``: makes the clients' transactions take and yield the write lease, as long jobs do.
- ``arrivals.py``: adds rows in the middle of a statement.
- ``databases.py``: the two databases with their clients, and how to see that a client waits for a lock.
- ``schedules.py``: runs one seed on one database, and records a trace.
- ``differences.py`` and ``crowds.py``: compare the traces.
- ``imitations.py``: the differences that the manual lists, as PostgreSQL's clients imitate them.
"""
