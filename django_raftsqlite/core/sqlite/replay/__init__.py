"""The replay of log entries, which gives every node the same database.

- ``machine`` is the state machine, which applies entries. ``transactions`` runs each transaction of an entry, and
  ``execution`` runs each statement.
- ``write_sets`` checks the COMMITs of read committed transactions, and ``row_locks`` replays those of older releases.
- ``draft`` holds the package's own state until COMMIT. That state includes the ``ledger`` of origins and outcomes,
  which ensures that each request is applied once, and the cluster's ``locks``.
- ``digest`` records a transaction's changes for the running digest, and ``inserts`` is a faster way for one new row.
  If the changes cannot be recorded, ``table_digest`` reads the written rows back, or hashes whole tables.
- ``rowids`` detects tables that have used the largest rowid, after which SQLite picks rowids at random.
- ``replaced_rows`` makes the change feed's consumers reload if REPLACE may have deleted a row unseen.
- ``parts`` splits and reassembles a transaction that is too large for one entry.
- ``indexes`` rebuilds the indexes that another SQLite makes stale.
- ``restoring`` prepares, sends and reassembles the file of a restore.
- ``replacing`` replaces the whole content of the database, with a snapshot or a backup for example.
- ``wellformed`` rejects items that no node could decode, before they enter the log.
- ``aborts`` defines the cluster's decision to fail a request that no member can apply, and describes it.
"""
