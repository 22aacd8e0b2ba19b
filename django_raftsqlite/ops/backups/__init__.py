"""Taking, storing and restoring backups, bringing single rows back, and copying rows between databases.

docs/design/storage.md has the design. ``catalogue`` records which backups and log segments a storage holds.
``planner`` chooses from these the backup and the segments that restore a given moment. Four modules use the planner:
``point_in_time`` carries out a plan, ``pruning`` keeps the files that plans need, ``drill`` tries a restore in a
scratch folder, and ``survey`` reports to the status what can be restored.

These rules span several modules:

- A backup and a restore both run ``check_restorable``. A backup is read back before its manifest is written, and a
  restore checks the SHA-256.
- ``--keep`` removes nothing from an archive that has no backup yet, because the first backup may be under way.
- Each database records the ids of its own backups through its log. If it is rebuilt from another database's backups,
  it adds a made-up id that names that source (``ownership._SOURCE``). So the log needs no new kind of entry.
- A node that has no peers and opens no port may start on a copy of a database file that came without its log. It then
  counts as another database, so it does not own the original's backups.
- A replay compares its digests with those that the cluster recorded. A digest covers all earlier entries, so only the
  last comparison decides. A leader that recorded wrong digests for a moment therefore blocks no later restore. An
  entry has no digest if a release before 0.3.0 archived it, or if the leader no longer had the digest in memory.
- The record that aborts a request may come much later in the log than the request, even after the moment to restore.
  So a restore searches for aborts up to the next backup, except where the local node knows that there is none.
- A site's databases are restored only after the chosen states of all of them are checked. The uploaded files are
  restored before the rows that name them.
- A drill checks only the newest two backups, and fails if the newest was taken before the current archive began. It
  reports the archive as stopped if the node's writes have not arrived there after two of the archive's intervals and
  the time for an upload. On a machine without a node, a drill works in ``TMPDIR`` and records no result. It then
  notices a stopped archive only if the archive's last entry is older than the newest backup.

A rebuilt or recovered database starts a new archive. A time before that archive's first backup can only be restored
from the earlier archive, which may not have the true state. Suppose that archive A ends at 10:00, and that the first
backup of the later archive B is from 12:00. A restore to 11:00 then goes as follows (``planner._check_later``):

1. If B is known to have a write up to 11:00, the restore is refused, because A lacks that write.
2. If B may have such a write, for example because a segment cannot be read, the restore is refused too. So it is if
   B belongs to the same database as A, which may have had writes that A never received. In these two cases, a time
   within A, such as 9:30, can still be restored.
3. Otherwise B belongs to a new database that was not written to until 11:00, and the end of A is restored.
"""
