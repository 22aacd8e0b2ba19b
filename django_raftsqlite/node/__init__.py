"""One node of a group: hosted by this process, or by another one of this machine, to which this process attaches.

The way of an INSERT in autocommit, through the files of this folder unless another one is named::

    the author's thread
        dbapi/executor           asks sqlite/sql/classify what the statement is. A SELECT stays here: dbapi/reading reads
                                 this node's own file, and keeps the rows of a SELECT that is half read
        process, exactly_once    number the statement as a request, encode it (sqlite/replay/parts), and send it until its
                                 outcome is known
        backends                 chooses the node that this process hosts, or attach/client, which asks the host
        calls                    leaves the request to the loop thread, and waits for the outcome (requests, threads)
    the loop thread
        group/core               sends the request to the leader, which may be this node
        group/leader, sequencer  put all requests that wait into one log entry (sqlite/entry)
        raft/driver              writes the entry to the log, sends it to the members, and tells every node when a
                                 majority has it on disk
        host                     queues the entry for the apply thread
    the apply thread, on every node (or still the loop, for a plain INSERT of one row)
        apply/applier            takes the entry; apply/speculation clears the way, since SQLite has one writer
        sqlite/replay/machine           runs the statement and commits it, with its outcome
        calls, requests          give the outcome to the thread that waits for it, if that is on this node
    the author's thread
        exactly_once             returns rows, rowcount and lastrowid, or raises the error

In ``atomic()``, the first write waits for its turn (group/lease), and then all statements run on a connection that
never commits (apply/session). COMMIT sends the writes as one request, in company if others follow
(group/groupcommit). ``watcher`` tells a concurrent transaction when to give its turn up.

A new operation of the node is declared in ``api`` (Backend), written in ``calls``, and sent by ``attach/client`` to a
verb in the table of ``attach/server``.

Folders, each of which imports only those before it:

- ``telemetry/``: what a node counts and measures, and its clocks.
- ``integrity/``: whether this node's file is what the group decided.
- ``group/``: what the members say to each other about requests, the write lease and membership; no disk, no
  sockets.
- ``apply/``: everything that uses SQLite's one writer.
- ``log/``: when the Raft log is cut, and what stands in for the entries that are gone.
- ``attach/``: how the processes of one machine share a node.

Other files:

- ``api`` has the contracts that the layers above and these folders use; ``registry`` the nodes of this process.
- ``startup``, ``adoption``, ``lock``, ``members_file`` and ``recovery`` are about how a node begins, or begins again.
- ``serving`` decides whether the file may be read, and for how long a call may wait for a leader.
- ``reopening`` decides when a node is opened again after its log met a full disk.
- ``clock_file`` carries the log time from one host to the next.
- ``disk_space`` accounts for the members' disks, and tells the leader which writes to refuse.
- ``ownership`` tells whose the files are, where this process may not use them.
- ``greenlets`` tells where gevent or eventlet keep a process from hosting.
- ``facts`` are what a node tells of its machine when it meets another one, and ``agreement`` is whether the two may
  work together.
- ``report``, ``busy``, ``errors`` and ``events`` say how it is: in its status, in exceptions, in signals.
  ``status_types`` names the keys of the status.
- ``messages`` and ``protocol`` are what the members say, and in which version. ``messages`` also has ``Host``,
  through which the parts of a node call the whole.
- ``fences`` names the locks under which a whole process writes.
"""
