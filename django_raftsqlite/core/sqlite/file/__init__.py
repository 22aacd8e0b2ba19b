"""The database file on disk: its connections, its write-ahead log (WAL), its copies and the checks of its content.

- ``database_file`` holds the apply connection open for the state machine, and maintains the WAL.
- ``wal`` checkpoints, syncs, truncates and repairs the WAL.
- ``foreign_writes`` detects that another program has written to the file.
- ``checksums`` knows which pages the main file may hold.
- ``clean_stop`` merges the WAL into the file when a node stops, and identifies that file at the next start.
- ``readers`` is the pool of read-only connections.
- ``page_cache`` lends memory to a reader for a large join, and to a writer for a large job.
- ``copying`` makes and reads consistent copies of the file.
- ``content`` hashes all rows and the schema, so that nodes can compare their databases.
- ``overlay`` is a copy-on-write view of the database, for rehearsing writes.
- ``private_connection`` writes only into its own page cache, on a snapshot.
- ``recognition`` explains why a file is not a SQLite database.
"""
