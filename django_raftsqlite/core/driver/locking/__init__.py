"""A transaction's side of row locking.

- ``owner`` has the locks that a transaction holds, and asks the lock manager for more.
- ``statements`` runs a statement again until it has the locks of its rows, and ``selection`` chooses a SELECT's.
- ``write_set`` has a read committed transaction's writes, and ``merging`` joins those of one shape.
- ``pace`` decides when a long transaction takes the write lock, and when it yields it.
"""
