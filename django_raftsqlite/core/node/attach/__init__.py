"""Sharing a node among the processes of one machine: one process hosts the node, and the others attach by a Unix
socket.

- ``wire`` defines the socket's path and the encoding of requests, replies and exceptions.
- ``server`` is the host's side, with one thread for each attached connection.
- ``client`` is the attached process's side, which forwards calls to the host.
- ``lease_page`` is the shared memory in which these processes see the node's read lease.
"""
