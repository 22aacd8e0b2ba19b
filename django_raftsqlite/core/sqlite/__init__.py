"""The SQLite layer, which replays log entries so that every node has the same database. No module here uses Raft.

The parts are listed in import order. Each part may import only from parts with the same or a lower number.

1. The basic modules:

   - ``entry`` defines log entries, transactions and outcomes, and their encoding.
   - ``errors`` distinguishes the error of a statement from a fault of the node.
   - ``forking`` keeps a forked child from using the SQLite state of its parent.
   - ``free_space`` measures disk space and chooses the folder for SQLite's temporary files.
   - ``lock_modes`` defines the modes and keys of row locks.
   - ``matcher`` is the helper process that runs slow regular expression searches.
   - ``rules`` says how the log entries of each protocol version are applied.
   - ``service_tables`` has all that the core knows about the tables of the services.
   - ``supported`` has the releases of APSW that may be used, and their opcodes.
   - ``tables`` reads and writes the internal tables in the database file.
   - ``text`` tokenizes SQL and splits scripts into statements.

2. ``determinism`` opens connections on which a statement gives the same result on every node.
3. ``sql`` classifies statements, and refuses SQL that cannot be replicated.
4. ``file`` manages the database file: its WAL, its readers and its copies.
5. ``replay`` applies log entries.
6. ``dry_run`` tries transactions before they are replicated.
7. The modules that analyze encoded requests:

   - ``cleanup`` recognizes the transactions that are still admitted when a disk is full.
   - ``later_writes`` counts the writes that the abort of an earlier request would affect.
"""
