"""A shop that has grown on PostgreSQL, and moves in by ``raft copy``. 50,000 customers mean 1.9 million rows.

``pages`` and ``chores`` are the benchmarks. ``databases`` prepares both sides, ``worker`` is the process that
measures, and ``shop`` is the Django app, with its ``cases``, ``chores`` and ``jobs``.
"""
