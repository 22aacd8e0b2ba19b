"""The authenticated network connections between the members of a cluster.

- ``transport`` listens, dials, and keeps at most one session with each peer.
- ``resolver`` looks up host names.
- ``session`` is one TCP or TLS connection.
- ``handshake`` authenticates both sides at the start of a session.
- ``frames`` encodes and decodes the messages of a session.
- ``certificates`` builds the TLS contexts, and reloads them when the files change.
- ``history`` compares two members' logs by the checksums in the handshake.
- ``inquiry`` lets a node without sessions find out which members are running.
"""
