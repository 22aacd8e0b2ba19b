"""A PEP 249 driver for the replicated database, built on APSW. ``dbapi.py`` has its public names.

- ``connection.py`` and ``cursor.py``: PEP 249's Connection and Cursor.
- ``executor.py``: routes each statement to a local reader, to the open transaction, or to the node.
- ``reading.py``: runs reads on this node's file, and streams long results.
- ``spool.py``: keeps the unread rows of a long SELECT out of memory.
- ``freshness.py``: the read levels, and the wait that each level requires.
- ``transaction.py``: what all transactions share. ``activity.py``: a transaction's id, age and work.
- ``states.py``: a transaction's states, with a drawing, and the transitions between them.
- ``serializable.py``: a serializable transaction.
- ``script.py``: records a transaction's statements and results, so that the transaction can be revalidated.
- ``read_committed/``: transactions whose statements each see the newest state.
- ``locking/``: a transaction's row locks and write set.
- ``pinning.py``: rewrites an INSERT so that a revalidation returns the same ids.
- ``functions/``: refuses SQL functions that another connection lacks, or another member computes differently.
- ``counting.py``: the counters behind ``last_insert_rowid()``, ``changes()`` and ``total_changes()``.
- ``imitation.py``: gives a test case temporary tables, with the refusals that they have in production.
- ``types.py``: adapters for parameters, and converters for results.
- ``literals.py``: inlines parameters when a statement has more than SQLite accepts.
- ``errors.py``: converts the errors of SQLite and APSW to PEP 249's exceptions, and has those of a read-only alias.
- ``waiting/``: each mode's policy, each statement's deadline, and the warning about long waits.
- ``slow.py``: the log of slow statements.
- ``dump.py``: the implementation of ``iterdump()`` and ``backup()``.
"""
