"""Inverted indexes, which serve the queries of a GinIndex or GistIndex. See docs/design/indexes.md.

An index only proposes candidates, and the lookup's own SQL then tests each one. So a surplus entry is harmless, and a
missing one is a wrong answer.

- ``keys`` computes the keys of a stored value, and the keys that a search needs.
- ``catalog`` has all that is stored: the stubs, triggers and tables.
- ``declarations`` turns a model's index into a stub, and ``editor`` derives the triggers from the stubs.
- ``filing`` writes the entries, either for the thread in ``upkeep`` or for the ``commands``.
- ``lookups`` recognizes a search, ``planning`` chooses its keys, and ``narrowing`` adds the candidates to its query.
"""
