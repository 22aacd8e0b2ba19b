"""The checks and files with which a node starts, and the recovery of a cluster that cannot continue.

- ``lock`` decides which process hosts the node.
- ``greenlets`` detects gevent and eventlet, which prevent a process from hosting a node.
- ``ownership`` explains permission errors on the node's files.
- ``table`` decides whether and how a node starts, and when it stops serving because another cluster claims it.
- ``situation`` finds the states that the table decides on, and ``refusals`` has its messages.
- ``gate`` looks a node's situation up in the table, for ``startup`` and for the Raft driver.
- ``startup`` opens the database file as the table says, and builds the Raft configuration.
- ``adoption`` lets a single-node cluster continue with a database file that was edited or replaced.
- ``members_file`` stores the list of members in a file beside the log.
- ``clock_file`` carries the log time over from one hosting process to the next.
- ``facts`` describes this node's software and machine for the handshake.
- ``agreement`` compares two members' facts, and decides whether the members may work together.
- ``recovery`` starts a new cluster from a stopped node, and changes the members' addresses offline.
"""
