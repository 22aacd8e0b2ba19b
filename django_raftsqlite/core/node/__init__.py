"""One node of a cluster. One process of the machine hosts the node, and the other processes attach to that host.

An INSERT in autocommit mode takes this path (``core/driver/``, ``core/sqlite/`` and ``core/raft/`` lie beside this
folder)::

    the caller's thread
        driver/executor          classifies the statement (sqlite/sql/classify). A SELECT goes no further:
                                 driver/reading reads this node's own file, and buffers the rows of a half-read SELECT
        process, exactly_once    number the statement as a request, encode the request (sqlite/replay/parts), and
                                 resend the request until the outcome is known
        backends                 chooses the node that this process hosts, or attach/client, which calls the host
        calls                    passes the request to the loop thread, and waits for the outcome (requests, threads)
    the loop thread
        cluster/leader_client    sends the request to the leader, which may be this node
        cluster/leader           puts all waiting requests into one log entry (cluster/sequencer, sqlite/entry)
        raft/driver              writes the entry to the log, sends the entry to the members, and notifies every node
                                 when a majority has the entry on disk
        host                     queues the entry for the apply thread
    the apply thread, on every node (or still the loop thread, for a direct INSERT of one row)
        apply/applier            takes the entry; apply/speculation frees SQLite's only writer for the entry
        sqlite/replay/machine    runs the statement, and commits the changes together with the outcome
        calls, requests          give the outcome to the waiting thread, if that thread is on this node
    the caller's thread
        exactly_once             returns rows, rowcount and lastrowid, or raises the error

An ``atomic()`` block at read committed takes this path::

    BEGIN and reads
        driver/executor          chooses the mode (driver/waiting/modes), and reads this node's file
    each write or locking read
        driver/read_committed    borrows a private view (sqlite/dry_run/views), which has the earlier writes
        sqlite/dry_run/locking   runs the statement there, and finds the row locks that it needs
        driver/locking/owner     asks for them through process, calls and rows/lock_client
        rows/lock_manager        grants them on the leader, or queues the request
        driver/locking/write_set keeps the write, as SQL that names its rows and values
    COMMIT
        exactly_once             sends the write set as one request, which continues like the INSERT above
        cluster/leader_locks     checks and frees the locks as the request enters the log

A serializable transaction instead queues for the write lease (cluster/lease), and runs on the host (apply/session).

To add an operation to the node, declare the method in ``api`` (Backend), implement it in ``calls``, and have
``attach/client`` send it to a verb in the table of ``attach/server``. To add a part with periodic work or with
messages of its own, create the part in ``host``, and enter it in ``HostedNode._parts_in_order``.
Hand the part only the collaborators and callbacks that it uses: no part knows ``HostedNode``.

The parts follow in import order: a part may import only from its own list item and from earlier ones.

- ``admission``: the queue of a process's new transactions in an overload.
  ``status_types``: the keys and types of a node's status.
  ``watcher``: notifies an idle transaction when it should give up the write lock.
- ``messages/``: all messages between members.
- ``api``: the configuration, and the protocols that the layers above and these folders use.
  ``events``: the events that a node delivers to the application.
  ``interfaces``: ``NodePart``, through which the node calls its parts.
  ``protocol``: the protocol versions, and how the cluster agrees on one.
  ``requests``: write requests, and the table of pending ones.
  ``threads``: helpers for waiting across threads, and for background work.
- ``telemetry/``: a node's counters, measurements and clocks.
- ``integrity/``: checks that the database file holds the content that the cluster committed.
- ``rows/``: the lock manager, and a node's requests to it.
- ``cluster/``: the members' exchange about requests, the write lease and membership, without disk or sockets.
- ``apply/``: everything that uses SQLite's only writer.
- ``log/``: truncation of the Raft log, snapshots, and the archive.
- ``disk_space``: tracks the members' free disk space, so that the leader can refuse writes that would not fit.
  ``serving``: decides whether the file may be read, and how long a call may wait for a leader.
- ``attach/``: the Unix socket through which the processes of one machine share a node.
- ``reads/``: current reads that no lease answers.
- ``start/``: the steps and checks of a node's start, including adoption and recovery.
- ``status/``: builds a node's status, and the report to the other members.

The remaining files come last, and assemble those parts:

- ``host``: the hosted node, which creates the parts and dispatches ticks and messages.
- ``calls``: the hosted node's operations, which run on callers' threads.
- ``errors``: builds the exceptions for requests that were refused or timed out.
- ``backends``: hosts the node or attaches to the host, and replaces a lost host.
- ``process``: the node object that all connections of one process share.
- ``exactly_once``: numbers and resends a process's requests, so that each is executed once.
- ``fences``: the cluster-wide locks that must be held for any write of this process to be applied.
- ``registry``: the open nodes of this process.
"""
