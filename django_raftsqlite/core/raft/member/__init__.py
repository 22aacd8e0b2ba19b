"""One member of a Raft cluster, without threads or sockets.

- ``replica`` assembles the parts below into the object that the driver runs.
- ``bootstrap`` records the settings in a log, and rewrites the log's members while the node is stopped.
- ``bootstrapping`` has the conditions under which an initial member with an empty log may vote or stand for election.
- ``admission`` tracks whether this node has been admitted to the cluster, or removed.
- ``membership`` changes the cluster's configuration and handles the messages about membership.
- ``elections`` decides when an election may begin, with PreVote.
- ``roundtrips`` measures the round trips to the peers and derives the election timeout.
- ``leadership_transfer`` transfers leadership to another voter.
- ``reads`` confirms leadership for linearizable reads (ReadIndex).
- ``leases`` keeps this member's read lease, and grants leases to the others.
- ``installation`` continues the log after a snapshot.
"""
