"""The replicated database. No module here imports Django, and each layer imports only those after it.

- ``driver`` is PEP 249 over APSW: it reads the node's file, and sends writes to the node.
- ``node`` is one member of a cluster, which orders and batches the writes.
- ``raft`` stores log entries on a majority of the disks, and ``sqlite`` replays them. Neither imports the other.
- ``common``, ``exceptions`` and ``version`` serve every layer.
"""
