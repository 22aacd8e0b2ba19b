"""How SQL is replayed, so that every node has the same database: log entries in, one file forward. Knows no Raft.

- What may be replicated: ``classify`` sorts statements, and refuses SQL that an entry may not contain, with the
  help of ``definitions``, ``pragmas`` and ``text``. ``plain`` tells which writes go into the log without being
  tried first, and ``expressions`` which calls are too costly for that. ``wellformed`` refuses bytes that no node
  could decode.
- What is replicated: ``entry``, and ``parts`` of a transaction that is too large for one.
- How an entry is applied: ``machine`` decides, ``transactions`` runs each transaction, ``execution`` each
  statement. ``ledger`` remembers requests, so that each is applied once, and ``locks`` who has which lock of the
  group. ``draft`` holds both until COMMIT, and ``tables`` has our own tables in the file.
- Why all nodes get the same: ``clock``, ``vfs``, ``functions`` and ``rowids`` replace what could differ, and
  ``errors`` tells a statement's error from a fault of the node. What nothing can replace, ``computing`` gives a name,
  so that nodes can compare it. ``digest`` and ``content`` are for comparing what they hold;
  ``inserts`` is a shorter way to the digest of one new row.
  ``patterns`` searches by regular expressions that may take forever, in the process of ``matcher``.
- What SQL may call: ``extensions`` loads SQLite's extensions for ``functions``, and ``names`` finds the functions,
  collations and modules that a connection has, and that a statement uses.
- Where a transaction runs before it is replicated: ``scratch``. ``overlay`` is for writes that are only rehearsed.
- The database file: ``connections`` opens it, ``database_file`` keeps it open for the machine and tends its WAL,
  ``readers`` lends read-only connections, ``watch`` notices other programs, ``wal`` looks at its write-ahead log,
  ``whole`` is how a stopped node leaves it, and ``forking`` keeps forked children away from it. ``room`` finds room
  for its temporary files, and ``cleanup`` recognizes the transactions that a full disk still admits.
- An entry that cannot be applied: ``aborts`` is how the group leaves out one of its requests, and ``summary`` tells
  people what it asks for. ``later_writes`` counts the writes that were based on such a request.
- Another file in its place: ``replacing`` puts it there. ``copying`` makes and reads copies, for members that lag.
  ``restoring`` is for a restore, which replaces all tables of the group but our own, and ``recognition`` for what is
  not a database.
"""
