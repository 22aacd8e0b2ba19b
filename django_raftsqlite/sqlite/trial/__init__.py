"""The trial of a transaction before it is replicated. Nothing here can commit.

- ``scratch`` is the connection on which the statements run.
- ``locking`` checks each statement against the published row locks, and finds the locks that it needs.
- ``touched_rows`` records the rows that a statement writes, and ``pinned_rows`` builds SQL that names them.
- ``settled`` repeats such SQL quickly when a transaction returns after it has stepped aside.
"""
