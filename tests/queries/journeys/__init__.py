"""Random values that pass ``raft copy`` and ``raft compatibility``, and must still be read and found afterwards.

A seed is one row, with a value of each type of the table. Consecutive seeds travel together, on a random route
between PostgreSQL, Django's SQLite backend and this backend's two setups. The package is also their application.
"""
