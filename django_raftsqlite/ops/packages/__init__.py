"""Other projects' packages that were tried on this backend.

- ``table`` lists them with their results. The manual's page, the system check and ``raft assess`` read it.
- ``conditions`` tells whether a project has what a package needs.
"""
