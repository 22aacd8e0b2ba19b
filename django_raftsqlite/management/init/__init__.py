"""The files that ``raft init`` and ``raft cert`` write."""
