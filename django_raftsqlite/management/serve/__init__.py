"""The parts of ``raft serve`` and ``raft node``.

The children of ``raft serve`` attach to the nodes, and never host them. It reacts to these events:

- A child exits: what the child left behind is killed, and the child is restarted after a pause that doubles.
- SIGTERM: each child gets one SIGTERM, and so does each process that a child leaves without a parent. Those that
  outlast ``--grace`` are killed. The nodes are closed last.
- SIGHUP: a separate process imports the applications and runs the system checks. If that fails, or the code needs
  new nodes, the old children stay. ``raft serve --reload`` sends the signal, and fails unless the new ones stay up.
- A child has to stop: its listening sockets are first bound to a missing network interface. New connections are then
  refused, so the balancer sends even a POST elsewhere. SIGTERM follows when the sockets' queues are empty.
- The old web server is slow to stop: gunicorn and uvicorn keep their listening socket until their last request ends.
  So the socket is shut down through ``pidfd_getfd``, and the new server starts.
- A following cluster's node fails: it is reopened. If the site's node fails, the command exits.
- ``raft serve`` is killed: its children get SIGTERM, and are killed soon after.
- Memory runs out: Linux prefers to kill a child, and the generated unit keeps running.
"""
