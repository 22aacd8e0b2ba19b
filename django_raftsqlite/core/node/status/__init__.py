"""A node's description of its own state, for operators and for the other members.

- ``busy`` finds the long operation, on this node or on the leader, that writes are waiting for.
- ``delays`` records for how long transactions and requests have kept other writers waiting.
- ``report`` builds the node's status, and the report that the node regularly sends to the other members.
"""
