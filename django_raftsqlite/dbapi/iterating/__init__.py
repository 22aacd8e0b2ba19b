"""What keeps the rows of an ``iterator()`` out of memory.

- ``spool.py``: the temporary file in which unread rows wait.
- ``unwritten.py``: runs the SELECT on a reader if the transaction has the write lock, but has not written yet.
"""
