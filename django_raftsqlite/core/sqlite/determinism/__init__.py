"""Connections on which a statement gives the same result on every node.

- ``clock`` holds the time and the random seed of the running statement.
- ``vfs`` makes SQLite read the time from that clock.
- ``functions`` registers SQL functions and collations, and replaces the nondeterministic functions.
- ``patterns`` puts a time limit on Django's REGEXP.
- ``extensions`` loads SQLite extensions and records the names that each extension registers.
- ``names`` finds the functions, collations and modules that a connection has or a statement uses.
- ``connections`` opens every connection to the database file, with this VFS and these functions.
- ``stemmer`` knows the version of the stemmer that full-text search uses.
- ``capabilities`` describes the remaining differences between machines, so that members can compare the descriptions.
"""
