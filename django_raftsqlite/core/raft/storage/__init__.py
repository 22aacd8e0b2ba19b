"""The Raft log on disk.

- ``log`` stores the entries, term, vote and members in a SQLite file.
- ``flatfile`` holds the newest entries, so that an append costs one write and one sync.
- ``milestones`` records the first entry of each term, so that truncated logs can still be compared.
- ``abort_records`` defines the entries that change how an earlier, committed entry is applied.
"""
