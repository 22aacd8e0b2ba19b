"""One node of a cluster. One process of the machine hosts the node, and the other processes attach to that host.

An INSERT in autocommit mode takes this path (``dbapi/``, ``sqlite/`` and ``raft/`` lie beside this folder)::

    the caller's thread
        dbapi/executor           classifies the statement (sqlite/sql/classify). A SELECT goes no further:
                                 dbapi/reading reads this node's own file, and buffers the rows of a half-read SELECT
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
        dbapi/executor           chooses the mode (dbapi/waiting/modes), and reads this node's file
    the first write
        dbapi/transaction        asks for a session, until the statement's deadline (dbapi/waiting/deadline)
        process, backends        pass this call and all later ones to the host, through attach/ if that is needed
        calls, cluster/lease     queue a turn, and claim the write lease from the leader (cluster/sequencer)
    each statement
        apply/session            runs the statement on scratch, a connection that never commits (apply/speculation)
        sqlite/trial/locking     checks the published row locks, and returns the statement's footprint
        dbapi/read_committed     records the result and the footprint in the script (dbapi/script)
    if other writers wait
        cluster/turn_timer       decides when an idle transaction should step aside, and watcher tells it
        dbapi/settling/          decides that for a busy one, and turns the script into one that runs again quickly
        dbapi/cooperative        ends the turn with a COMMIT that only reserves ids and publishes the row locks
        dbapi/transaction        asks for another session at the next statement, and runs the script again
    if a row is locked
        dbapi/row_claim          waits for the row, after the transaction has stepped aside
    COMMIT
        exactly_once             sends the writes as one request, which continues like the INSERT above. It may share
                                 a log entry with the COMMITs that follow (cluster/groupcommit)

To add an operation to the node, declare the method in ``api`` (Backend), implement it in ``calls``, and have
``attach/client`` send it to a verb in the table of ``attach/server``. To add a part with periodic work or with
messages of its own, create the part in ``host``, and enter it in the list of ``HostedNode._parts``.

The parts follow in import order: a part may import only from its own list item and from earlier ones.

- ``api``: the configuration, and the protocols that the layers above and these folders use.
  ``events``: the events that a node delivers to the application.
  ``messages``: the messages between members, and ``Host``, through which a node's parts call the node.
  ``protocol``: the protocol versions, and how the cluster agrees on one.
  ``requests``: write requests, and the table of pending ones.
  ``status_types``: the keys and types of a node's status.
  ``threads``: helpers for waiting across threads, and for background work.
- ``telemetry/``: a node's counters, measurements and clocks.
- ``integrity/``: checks that the database file holds the content that the cluster committed.
- ``rows/``: the upkeep of published row locks, and the waits for them.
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
- ``reopening``: reopens a node whose log failed on a full disk.
- ``process``: the node object that all connections of one process share.
- ``exactly_once``: numbers and resends a process's requests, so that each is executed once.
- ``fences``: the cluster-wide locks that must be held for any write of this process to be applied.
- ``watcher``: notifies a concurrent transaction when it should give up its turn.
- ``registry``: the open nodes of this process.
"""
