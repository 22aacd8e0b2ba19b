"""Consensus: one ordered log of opaque entries, which a majority of the members store on disk.

pysyncobj counts votes and commits, inside a wrapper that corrects its known faults (docs/design/consensus.md).
The node uses :class:`~.driver.RaftDriver`.

The modules in each item of this list may import only from the items above:

- ``clock`` is the monotonic clock, ``config`` has a member's settings and view, and ``members`` is a configuration of
  the cluster.
- ``storage`` keeps the Raft log on disk.
- ``engine`` wraps pysyncobj: elections, replication and the commit index.
- ``net`` provides authenticated TCP sessions between members.
- ``member`` assembles one Raft member, without threads or sockets.
- ``driver`` runs a member on an asyncio loop, ``thread`` runs that loop, and ``delivery`` passes committed entries
  and read indexes to the node.
"""
