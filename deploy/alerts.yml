# Alert rules for Prometheus. "page": someone has to look now; "ticket": within days.
groups:
  - name: django-raftsqlite
    rules:
      - alert: RaftNoMetrics
        expr: absent(raftsqlite_up)
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "No machine reports metrics of its node"
          description: "All are down, or refuse Prometheus: check the targets, and the token for raft/metrics."
      - alert: RaftNodeDown
        expr: raftsqlite_up == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }}: the node of {{ $labels.alias }} does not answer"
          description: "The web server answers, but its node does not. manage.py raft status says whether a process hosts it; then read its log."
      - alert: RaftNoLeader
        expr: raftsqlite_has_leader == 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} cannot reach a leader of {{ $labels.alias }}: it cannot write"
          description: "If all nodes report this, a majority of the members is down. If only one does, its connection to the others is broken."
      - alert: RaftNodeFailed
        expr: raftsqlite_failed == 1
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }}: the node of {{ $labels.alias }} stopped itself"
          description: "manage.py raft status says why: usually a full or faulty disk. Fix that and restart the process."
      - alert: RaftNodeSuspect
        expr: raftsqlite_suspect == 1
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }}: the content of {{ $labels.alias }} differs from the cluster's, and has not been replaced"
          description: "It copies a healthy member's content, unless on_divergence is \"stop\". manage.py raft status says what differs."
      - alert: RaftNodeStuck
        expr: raftsqlite_stuck == 1
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }}: the node of {{ $labels.alias }} cannot apply a committed statement, and refuses writes"
          description: "manage.py raft status names the statement and the reason: usually a full disk, or a full directory for temporary files. The node continues as soon as there is room."
      - alert: RaftMajorityAtRisk
        expr: |
          raftsqlite_voters_reachable <= floor(raftsqlite_voters / 2) + 1 and raftsqlite_voters > 2 and raftsqlite_leads == 1
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.alias }}: if one more member fails, nothing can be written"
          description: "The leader reaches only a bare majority. Bring the missing members back."
      - alert: RaftMemberAway
        expr: raftsqlite_member_reachable == 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $labels.member }} ({{ $labels.alias }})"
          description: "The cluster continues without it. It catches up when it is back."
      - alert: RaftLagging
        expr: raftsqlite_lag_entries > 1000
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} is {{ $value | humanize }} log entries behind ({{ $labels.alias }})"
          description: "Its disk or processor cannot keep up with the writes, or it is applying one long statement (raftsqlite_applying_seconds)."
      - alert: RaftLeaderFlaps
        expr: increase(raftsqlite_leader_changes_total[15m]) > 5
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.alias }} changed its leader {{ $value | humanize }} times in 15 minutes"
          description: "The nodes lack processor time, or the network loses packets: look at member_round_trip_seconds and fsync_seconds, or raise election_timeout."
      - alert: RaftCommitsSlow
        expr: |
          histogram_quantile(0.99, sum by (alias, instance, le) (rate(raftsqlite_commit_seconds_bucket[5m]))) > 1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }}: 1 % of the writes of {{ $labels.alias }} take over {{ $value | humanizeDuration }}"
          description: "Compare fsync_seconds (disk), member_round_trip_seconds (network), apply_seconds and lease_wait_seconds (long transactions)."
      - alert: RaftOutcomesUnknown
        expr: increase(raftsqlite_writes_total{end="unknown"}[15m]) > 0
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanize }} writes of {{ $labels.alias }} ended with an unknown outcome"
          description: "The majority was lost in the middle of a write (CommitOutcomeUnknown). The application's log says which writes."
      - alert: RaftConflicts
        expr: rate(raftsqlite_conflicts_total[15m]) > 0.1 * rate(raftsqlite_commit_seconds_count[15m])
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }}: over 10 % of the transactions of {{ $labels.alias }} end in conflicts"
          description: "Transactions read a lot before they write. Begin them with select_for_update(), or use retry(): see \"Transactions\" in the documentation."
      - alert: RaftLeaseWaits
        expr: |
          histogram_quantile(0.9, sum by (alias, instance, le) (rate(raftsqlite_lease_wait_seconds_bucket[5m]))) > 1
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }}: transactions wait over {{ $value | humanizeDuration }} for the write lock ({{ $labels.alias }})"
          description: "The cluster has one write lock. manage.py raft status says who holds it: make those transactions shorter."
      - alert: RaftDiskFull
        expr: raftsqlite_member_disk_free_bytes < 2 * raftsqlite_member_database_bytes + 1e9
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.member }}: {{ $value | humanize1024 }}B left on the disk of {{ $labels.alias }}"
          description: "A copy of the database, or the rebuild of a table, needs as much space as the database itself."
      - alert: RaftWritesRefusedSoon
        expr: predict_linear(raftsqlite_member_room_bytes[1h], 6 * 3600) < 0 and raftsqlite_member_room_bytes < 1e10
        for: 15m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.member }}: the disk of {{ $labels.alias }} will be full within six hours"
          description: "Writes are refused unless a majority of the voters has room. Delete rows or other files, or enlarge the disk."
      - alert: RaftNoRoom
        expr: raftsqlite_member_room_bytes < 2^20
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.member }}: the disk of {{ $labels.alias }} is full"
          description: "Writes are refused unless a majority of the voters has room. Delete rows in small transactions, delete other files, or enlarge the disk. Writes then resume by themselves."
      - alert: RaftNoBackup
        # A cache needs no backup. If its database has another alias, write that here.
        expr: |
          time() - max by (alias) (raftsqlite_last_backup_timestamp_seconds) > 2 * 86400
            or max by (alias) (raftsqlite_up{alias!="cache"}) unless max by (alias) (raftsqlite_last_backup_timestamp_seconds)
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.alias }} has had no backup for two days"
          description: "Replication does not protect you from deleting the wrong rows. Run manage.py raft backup."
      - alert: RaftCertificateExpires
        expr: raftsqlite_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }}: the certificate of {{ $labels.alias }} expires in {{ $value | humanizeDuration }}"
          description: "Replace its files; the node reads them without a restart. If you already have, manage.py raft status says why they are not used."
      - alert: RaftDrillFailed
        expr: |
          max by (alias) (raftsqlite_drill_failed_timestamp_seconds)
            unless max by (alias) (raftsqlite_drill_passed_timestamp_seconds) > max by (alias) (raftsqlite_drill_failed_timestamp_seconds)
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The last restore drill of {{ $labels.alias }} failed"
          description: "A restore would fail, too. Run manage.py raft drill to see why."
      - alert: RaftNoDrill
        expr: time() - max by (alias) (raftsqlite_drill_passed_timestamp_seconds) > 8 * 86400
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "No restore drill of {{ $labels.alias }} has passed for eight days"
          description: "raft serve runs it after a nightly backup. manage.py raft status says if it lacks the room."
      - alert: RaftNotArchived
        expr: raftsqlite_archive_gap > 0 or raftsqlite_archive_failing > 0 or delta(raftsqlite_archive_behind_entries[15m]) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "The log of {{ $labels.alias }} is not archived, or its archive has a gap"
          description: "manage.py raft status says what is wrong with the storage. After a gap, take a backup: manage.py raft backup."
      - alert: RaftOldReader
        expr: raftsqlite_wal_bytes > 1e9 or raftsqlite_oldest_snapshot_seconds > 600
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }}: an old reader keeps the -wal file of {{ $labels.alias }} from shrinking"
          description: "A transaction that only reads has been open for a long time. The log of its process names the statement."
      - alert: RaftClocksApart
        expr: abs(raftsqlite_member_clock_offset_seconds) > 5
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "The clock of {{ $labels.member }} is {{ $value | humanizeDuration }} off that of {{ $labels.instance }}"
          description: "No data is at risk, but timestamps jump when several nodes write. Run NTP."
