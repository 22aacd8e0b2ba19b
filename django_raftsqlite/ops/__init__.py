"""The operators' work, which the commands, the admin's page and the HTTP API share.

- ``backups`` takes and restores backups, and ``copying`` copies rows between databases.
- ``validation`` runs the system ``checks``. ``assessment`` names what a move would lose, which ``assessing`` finds.
- ``packages`` has the table of other packages that were tried.
- ``migration_lock`` lets one process migrate at a time, and ``machines`` changes the members.
- ``expired_sessions`` makes `clearsessions` delete in batches.
- ``verdict`` judges a cluster's state, and ``leaderless`` keeps the staff's pages useful without a leader.
"""
