"""The users of SQLite's single writer, by priority: committed entries, open transactions, and checkpoints.

- ``applier`` applies committed entries in order, and owns the apply thread.
- ``stuck`` describes an entry that cannot be applied, and times the retries.
- ``confirmation`` checks the results of a member whose SQLite is not the cluster's.
- ``sqlite_move`` fetches the digests for that check, and switches the cluster to another SQLite.
- ``index_note`` rebuilds the indexes that another SQLite has computed, when the node starts.
- ``attempts`` records the entry that is being applied, so that the next process can detect a crash loop.
- ``reserve`` sets disk space aside, so that a node with a full disk can still start and abort a request.
- ``file_guard`` handles a database file that is damaged, or was changed by another program.
- ``speculation`` shares the writer between the applier and transactions on the speculative connection.
- ``session`` runs an interactive transaction on the speculative connection.
- ``overtime`` limits the duration of a statement on the speculative connection.
- ``checkpoints`` keeps the WAL below the size limit.
- ``old_readers`` ends or logs long-running reads that prevent a reset of the WAL.
"""
