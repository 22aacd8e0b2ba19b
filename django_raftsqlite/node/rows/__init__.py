"""The row locks and ids of read committed transactions, which the leader manages in memory.

- ``lock_table`` records who holds each row, and which log entry last wrote it.
- ``deadlocks`` searches the wait-for graph.
- ``lock_manager`` queues and grants requests, judges writes, and takes over an earlier leader's locks.
- ``hints`` keeps the older locks for the next leader.
- ``lock_client`` passes a node's requests to the leader, and ``renewals`` keeps a process's locks alive.
"""
