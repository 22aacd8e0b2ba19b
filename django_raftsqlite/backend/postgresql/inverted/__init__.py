"""Inverted indexes, which serve the queries of a GinIndex or GistIndex.

An index only proposes candidates, and the lookup's own SQL then tests each one. So a surplus entry is harmless, and a
missing one is a wrong answer. ``raft verify`` cannot see an index that is wrong on all nodes, so
``tests/queries/test_indexes.py`` compares random histories with scans.

The definition is in an empty index, the *stub*, which Django renames and drops. Two triggers are derived from it, and
new triggers always begin a new build. A write only notes its row as *pending*, or raises the row's *stamp*, because
triggers that wrote the keys would make bulk writes many times as slow. A search takes all pending rows as candidates.
The index takes no row locks, and is in no access set or dump. The old build serves while a worn index is built again.

- ``keys`` computes the keys of a stored value, and the keys that a search needs.
- ``catalog`` has all that is stored: the stubs, triggers and tables.
- ``declarations`` turns a model's index into a stub, and ``editor`` derives the triggers from the stubs.
- ``pending_list`` writes the entries, either for the thread in ``maintenance`` or for the ``commands``.
- ``lookups`` recognizes a search, and ``narrowing`` chooses its keys and adds the candidates to its query.
"""
