"""Taking, storing and restoring backups, bringing single rows back, and copying rows between databases.

docs/design/storage.md has the design. ``catalogue`` records what a storage holds, and ``planner`` says what restores
a moment. ``point_in_time`` carries that out, ``pruning`` keeps what it needs, ``drill`` tries it, and ``survey``
reports it to the status. These rules span several modules:

- A backup and a restore both run ``check_restorable``. A backup is read back before its manifest is written, and a
  restore checks the SHA-256. ``--keep`` leaves an archive without any backup alone.
- A rebuilt database records its source as the id of a backup that does not exist, which needs no new kind of entry.
  A standalone node without a port that takes over a plain copy counts as another database.
- A digest covers all earlier entries, so the last comparison of a replay decides. A leader that diverged for a moment
  thus blocks no later restore. An entry has no digest if a release before 0.3.0 archived it, or if the leader no
  longer had the digest in memory.
- An abort may lie far behind its entry. So a restore to a point in time searches for aborts up to the next backup,
  unless the local node knows that there is none.
- A time is refused in an earlier archive if the later one has a write until then, and behind its end if it may.
- A site's databases are restored after all their states are checked, and the uploads before the rows that name them.
- A drill checks only the newest two backups, and fails if the newest is older than the current archive. It calls the
  archive stopped if that still lacks the node's writes after two intervals. Without a node, it works in ``TMPDIR``,
  only notices an archive that ends before the newest backup, and records no result.
"""
