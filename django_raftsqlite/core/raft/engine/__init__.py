"""The Raft algorithm: pysyncobj, and the wrapper that corrects the library's known faults.

- ``consensus`` subclasses pysyncobj, and replaces the library's log, sending and applying.
- ``pinned`` checks pysyncobj's version, and has stand-ins for the library's unused parts.
- ``filter`` validates and corrects the messages to and from pysyncobj.
- ``outbox`` numbers outgoing messages, and holds back acknowledgements and votes until the log is synced.
- ``peers`` records the open sessions, and which peers count as members.
- ``progress`` is the leader's flow control for each follower.
- ``holders`` is the leader's record of read leases, which delay commits.
"""
