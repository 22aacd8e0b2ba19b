"""Transactions at the isolation level READ COMMITTED, whose statements each see the newest state.

- ``transaction`` decides where each statement runs.
- ``on_view`` runs statements beside other writers, and ``under_lease`` while the transaction has the write lease.
- ``writing`` has what both of those work on, and ``own_view`` lends them a private view with the write set.
- ``provisional_rowids.py``: refuses to read a rowid that its row may not keep.
"""
