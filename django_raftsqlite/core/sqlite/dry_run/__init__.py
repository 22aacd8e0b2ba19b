"""The dry runs of a transaction's statements, before it is replicated. Nothing here can commit.

- ``speculative`` is the connection of the transaction that has the write lease.
- ``views`` has the private connections on which read committed transactions run without it.
- ``commands`` has what a transaction can ask of both.
- ``locking`` finds the row locks that a statement needs.
- ``touched_rows`` records the rows that a statement writes, and ``pinned_rows`` builds SQL that names them.
- ``reread_rows`` reads the rows of a statement that is too large to record.
- ``passing`` proves that a large statement meets no other transaction's lock, so that its rows need not be read.
"""
