"""The upkeep of published row locks, and the waits for them.

- ``row_claims`` renews and releases a process's row locks.
- ``row_waits`` wakes the transactions whose rows have become free.
- ``deadlocks`` finds circles of waiters, and their victims.
- ``convoys`` lets a row's queue empty when only the queue itself makes newcomers wait.
"""
