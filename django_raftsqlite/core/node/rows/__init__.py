"""The row locks and ids of read committed transactions, which the leader manages in memory.

- ``lock_table`` records who holds each row, and which log entry last wrote it.
- ``lock_queues`` orders the waiters, and ``deadlocks`` searches their wait-for graph.
- ``hints`` keeps the older locks for the next leader, whose ``recovery`` takes them over.
- ``lock_manager`` answers requests and judges writes, with these and with the counters of ``ids``.
- ``lock_client`` passes a node's requests to the leader, and ``renewals`` keeps a process's locks alive.
"""
