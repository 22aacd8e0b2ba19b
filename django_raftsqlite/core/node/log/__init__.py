"""Truncation of the Raft log, and the two substitutes for truncated entries: snapshots and the archive.

- ``retention`` coordinates truncation and the transfer of snapshots.
- ``compaction`` decides when the log is truncated, and up to which index.
- ``snapshot_source`` copies the database, and sends the copy to members that need a snapshot.
- ``snapshot_target`` receives and verifies such a copy.
- ``archive`` uploads committed entries to the archive's storage, for point-in-time recovery.
- ``archive_segments`` defines the names and the format of the archive's files.
- ``archive_reader`` reads those files for the leader, and tells a bad one from a storage that fails for a moment.
- ``archive_fetch`` fetches unarchived entries from other members when the leader's log lacks the entries.
- ``archive_keys`` keeps plain files out of the storage of a site that encrypts.
- ``archive_watch`` checks that all members share the storage, and reads the backup key and the outcomes of drills.
- ``suspect_comparison`` makes a snapshot of a suspect file, if all members are suspect and a majority agrees.
"""
