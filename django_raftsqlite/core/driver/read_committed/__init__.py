"""Transactions at the isolation level READ COMMITTED, whose statements each see the newest state.

- ``transaction`` chooses the *runner* of each statement.
- ``on_view`` has the runner that works on private views, while other transactions write too.
- ``under_lease`` has the runner for the time in which the transaction has the write lease.
- ``writing`` bundles the objects that both runners use, such as the write set and the locks.
- ``own_view`` lends a runner a private view that holds the write set.
- ``provisional_rowids`` refuses to read a rowid that its row may not keep.
"""
