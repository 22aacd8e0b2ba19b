"""Consensus: a log of entries in one order, which a majority of the members have on disk. Knows no SQL.

pysyncobj counts votes and commits, inside a shell that closes its known faults (docs/consensus.md lists them). The
node uses :class:`~.driver.RaftDriver`.

- The log: ``log`` is its file, ``flatfile`` holds its newest entries, and ``bootstrap`` is how it begins.
  ``installation`` continues it behind a copy of the database. ``history`` compares it with another member's, by
  ``milestones`` where entries were cut. ``motions`` are entries that change how an earlier one is applied.
- Membership: ``members`` is a configuration of the group, ``membership`` changes it, and ``admission`` is for a node
  that is not a member yet. ``founding`` is what a founder with an empty log waits for.
- Leadership: ``elections`` and ``handover``, with ``roundtrips`` for the election timeout.
- What a leader keeps count of: the ``progress`` of each follower, and ``reads`` that must see all that is committed.
- The network: ``transport`` has a ``session`` with each peer, which begins with a ``handshake`` and carries
  ``frames``. ``certificates`` keeps its TLS contexts current. ``inquiry`` lets a stopped node ask who is running.
- One member made of these parts, without threads or sockets: ``replica``. ``peers`` and ``outbox`` face the other
  members, ``delivery`` faces the node. ``driver`` runs it on a ``thread`` with a loop, as ``config`` says.
- pysyncobj itself: ``pinned``, ``consensus``, ``filter``, and its ``clock``.
"""
