"""The protocol above Raft: ``members`` lists all messages, and ``locks`` has the lock manager's requests."""
