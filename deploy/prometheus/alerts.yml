# Alerts for Quorate. `severity: page` needs somebody now, `severity: ticket` within days. docs/runbook.md says what to do about each.
groups:
  - name: quorate
    rules:
      - alert: QuorateNodeDown
        expr: up{job="quorate"} == 0
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} doesn't answer"
          description: "The node is down, is still starting, can't be reached from Prometheus, or its certificate has expired. The others serve as long as each group has a quorum."
          runbook: docs/runbook.md#a-node-is-gone

      - alert: QuorateNoQuorum
        expr: min by (job) (quorate_groups_without_leader) > 0
        for: 30s
        labels:
          severity: page
        annotations:
          summary: "{{ $value }} groups have no leader"
          description: "No node finds a leader with a quorum for them, so their keys can't be read or written."
          runbook: docs/runbook.md#a-majority-is-gone

      - alert: QuorateReplicaHalted
        expr: quorate_halted_replicas > 0
        for: 30s
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} runs without {{ $value }} of its replicas"
          description: "A log entry has crashed the node repeatedly. `quorate halted` names it. The replica stays halted until an operator retries or skips the entry."
          runbook: docs/runbook.md#a-replica-is-halted

      - alert: QuorateNotReady
        expr: quorate_ready == 0
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} can't serve its clients"
          description: "The node runs, but is drained because it is sick, or finds leaders for less than half of the shards. /health/ready says why."
          runbook: docs/monitoring.md#health-checks

      # A node in a crash loop is reported only while it runs, so short gaps are bridged.
      - alert: QuorateNodeSick
        expr: max by (job, sick_node, cause) (max_over_time(quorate_node_sick[1m])) == 1
        for: 2m
        labels:
          severity: page
        annotations:
          summary: "Node {{ $labels.sick_node }} is sick: {{ $labels.cause }}"
          description: "The other nodes do its work if they can, and the cluster survives one failure fewer. Stop no other node."
          runbook: docs/runbook.md#a-node-is-sick

      - alert: QuorateWouldNotStart
        expr: max by (job, culprit) (quorate_finding{cause="would_not_start"}) == 1
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.culprit }} would not start again with all its data"
          description: "A file that it reads at its start is missing or wrong. `quorate status` names it. Don't stop the node."
          runbook: docs/findings.md#causes

      # These two take each finding whose cause has no alert of its own.
      - alert: QuorateDanger
        expr: >-
          max by (job, cause, culprit) (quorate_finding{severity="danger",
          cause!~"silent|halted|disk_full|certificate_expired|would_not_start|disk_stalled|cut_off|crash_loop|flapping"}) == 1
        for: 15m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.culprit }} takes no part in quorums: {{ $labels.cause }}"
          description: "The cluster survives one failure fewer. `quorate status` says what to do. Stop no other node."
          runbook: docs/findings.md#causes

      - alert: QuorateWarning
        expr: >-
          max by (job, cause, culprit) (quorate_finding{severity="warning",
          cause!~"throttled|disk_slow|network_slow|recovering|link_relayed|memory_low|disk_low|unarchived|certificate_expires",
          cause!~"clock_off|log_time_ahead|slow_syncs|slow_round_trips|replies_unread"}) == 1
        for: 15m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.culprit }}: {{ $labels.cause }}"
          description: "`quorate status` says what is wrong, and what to do."
          runbook: docs/findings.md#causes

      - alert: QuorateDiskStalled
        expr: quorate_disk_stalled_seconds > 10
        labels:
          severity: page
        annotations:
          summary: "The disk of {{ $labels.instance }} has not answered for {{ $value | humanizeDuration }}"
          description: "The node stores no writes. If that happens on a majority of a group's nodes, its writes stop."
          runbook: docs/runbook.md#a-node-is-sick

      - alert: QuorateLinkRelayed
        # A lossy link changes between the causes, which must not restart the wait.
        expr: max by (job, from, to) (quorate_link_relayed) == 1
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "The link between node {{ $labels.from }} and node {{ $labels.to }} is cut, slow or lossy"
          description: "A third node relays their traffic. `quorate status` names it; don't stop it before the link is repaired."
          runbook: docs/runbook.md#a-link-is-slow

      - alert: QuoratePeerNotLinked
        expr: quorate_peer_linked == 0
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} is not connected to node {{ $labels.peer }}"
          description: "That node is down, or the network between the two is cut and no node can relay. One more failure may cost groups their quorum."
          runbook: docs/runbook.md#a-node-is-gone

      - alert: QuorateRequestsFail
        expr: >-
          sum by (job) (rate(quorate_error_replies_total{kind=~"CLUSTERDOWN|TRYAGAIN|UNKNOWN|ABORTED"}[5m]))
          > 0.01 * sum by (job) (rate(quorate_commands_received_total[5m]))
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "{{ $value | humanize }} requests a second fail because of the cluster"
          description: "More than 1% of commands get an error that isn't the client's fault."
          runbook: docs/runbook.md#requests-that-fail

      - alert: QuorateSlowDisk
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le) (rate(quorate_journal_sync_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels:
          severity: page
        annotations:
          summary: "p99 fsync latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          description: "Each write waits for the disks of a majority. One slow disk of three does little harm, two slow down all writes."
          runbook: docs/runbook.md#slow-writes

      - alert: QuorateSlowCommits
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le) (rate(quorate_commit_duration_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "p99 commit latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          description: "A majority's disks or the network are slow, or the node's CPUs are busy."
          runbook: docs/runbook.md#slow-writes

      - alert: QuorateSlowLink
        expr: quorate_peer_round_trip_seconds > 0.1 and quorate_peer_linked == 1
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "A round trip from {{ $labels.instance }} to node {{ $labels.peer }} takes {{ $value | humanizeDuration }} or more"
          description: "Clients of either node wait that long for keys that the other leads, even while commits are fast."
          runbook: docs/runbook.md#a-link-is-slow

      - alert: QuorateRepliesUnread
        # The average, since a client that takes nothing is disconnected after a minute, and may come again.
        expr: avg_over_time(quorate_memory_used_bytes{by="replies"}[5m]) > 128 * 1024 * 1024
        labels:
          severity: ticket
        annotations:
          summary: "{{ $value | humanize1024 }}B of replies wait for clients of {{ $labels.instance }}"
          description: "Clients ask for more than they read. That takes memory, and holds up the node's other clients."
          runbook: docs/runbook.md#everything-is-slow

      - alert: QuorateDiskFull
        expr: quorate_disk_refuses_writes == 1
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "The disk of {{ $labels.instance }} is full"
          description: "The node refuses writes. If that happens on a majority of a group's nodes, clients get MISCONF errors for their writes."
          runbook: docs/disk.md#which-node-is-full

      - alert: QuorateDiskNearlyFull
        expr: max by (job, culprit) (quorate_finding{cause="disk_low"}) == 1
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "The disk of {{ $labels.culprit }} is nearly full"
          description: "Writes are refused when less than quorate_disk_reserve_bytes are free, and the disk is close to that."
          runbook: docs/planning.md#disk-space

      - alert: QuorateMemoryRefusesWrites
        # The errors also tell of keys that may be evicted, but can't be now.
        expr: >-
          max by (job, instance) (quorate_memory_refuses_writes) == 1
          or sum by (job, instance) (rate(quorate_error_replies_total{kind="OOM"}[5m])) > 0
        for: 2m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} is out of memory and refuses writes"
          description: "Keys have reached maxmemory on a node, or its machine is nearly out of memory, and the policy evicts nothing."
          runbook: docs/planning.md#memory

      - alert: QuorateSessionsRefused
        expr: quorate_sessions_bytes > quorate_sessions_limit_bytes
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.instance }} refuses the writes of new sessions"
          description: "Replies that are kept for retries take {{ $value | humanize1024 }}B. Clients may exit without closing their connections."
          runbook: docs/retries.md#sessions

      - alert: QuorateMemoryNearlyFull
        expr: max by (job, culprit) (quorate_finding{cause="memory_low"}) == 1
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "Keys that may not be evicted take 90% of the memory of {{ $labels.culprit }}"
          description: "The cluster will soon refuse writes."
          runbook: docs/planning.md#memory

      - alert: QuorateReplicaBehind
        expr: max by (job, group, replica) (quorate_replica_lag_entries) > 1000
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "Node {{ $labels.replica }} is {{ $value }} log entries behind in {{ $labels.group }}"
          description: "It is down, its disk or network is slow, or it is being refilled. Until it has caught up, the group survives one failure fewer."
          runbook: docs/nodes.md#replace-a-lost-node

      - alert: QuorateManyElections
        expr: increase(quorate_elections_total[1h]) > on (job, instance) 10 * count by (job, instance) (quorate_term)
        labels:
          severity: ticket
        annotations:
          summary: "Frequent leader elections in the groups of {{ $labels.instance }}"
          description: "Each election stalls writes for up to a second. Connections are dropping, or nodes are so busy that heartbeats time out."
          runbook: docs/runbook.md#slow-writes

      - alert: QuorateClockOff
        expr: quorate_clock_off_seconds != 0
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "The clock of {{ $labels.instance }} is {{ $value }} s off"
          description: "The node leads no groups until its clock is right, so the others have more to do."
          runbook: docs/clocks.md#wrong-clocks

      - alert: QuorateLogTimeAhead
        expr: quorate_log_time_ahead_seconds > 0
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "Log time on {{ $labels.instance }} is {{ $value }} s ahead of the clocks"
          description: "Most clocks were set back. Keys with EXAT or EXPIREAT expire that much early, and TTLs run at half speed."
          runbook: docs/runbook.md#log-time-is-ahead

      # Prometheus can't scrape a node whose certificate has expired, so the last value counts for a day.
      - alert: QuorateCertificateExpires
        expr: last_over_time(quorate_certificate_expiry_timestamp_seconds[1d]) - time() < 14 * 86400
        labels:
          severity: ticket
        annotations: &certificate
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "After that, clients and other nodes refuse the node."
          runbook: docs/tls.md#replacing-certificates-and-secrets

      - alert: QuorateCertificateExpires
        expr: last_over_time(quorate_certificate_expiry_timestamp_seconds[1d]) - time() < 2 * 86400
        labels:
          severity: page
        annotations: *certificate

      # A node that is cut off hears of no archive but its own, so the node that misses the fewest groups counts.
      - alert: QuorateGroupsUnarchived
        expr: min by (job) (quorate_unarchived_groups) > 0
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "No node archives {{ $value }} groups"
          description: "Point-in-time recovery is not possible for this period. `quorate status` names the groups."
          runbook: docs/backup.md#restoring-to-any-moment

      - alert: QuorateBackupOld
        expr: min by (job) (quorate_backup_age_seconds) > 26 * 3600
        labels:
          severity: ticket
        annotations:
          summary: "The newest backup is {{ $value | humanizeDuration }} old"
          description: "The job that takes backups fails, or doesn't run."
          runbook: docs/backup.md#a-nightly-job

      # Gaps of up to an hour are bridged, so that restarts neither begin the wait nor reset it.
      - alert: QuorateBackupMissing
        expr: >-
          group by (job) (last_over_time(quorate_ready[1h]))
          unless group by (job) (last_over_time(quorate_backup_age_seconds[1h]))
        for: 26h
        labels:
          severity: ticket
        annotations:
          summary: "The cluster has never been backed up"
          description: "No job takes backups, or it has never succeeded. Delete this rule if the data needs none."
          runbook: deploy/README.md#scheduled-backups

      - alert: QuorateMoveStuck
        expr: max by (job) (quorate_move_age_seconds) > 3600
        labels:
          severity: ticket
        annotations:
          summary: "A replica move or slot migration has been running for {{ $value | humanizeDuration }}"
          description: "`quorate plan` shows what it is waiting for. The group stays available."
          runbook: docs/nodes.md#lists-of-nodes-and-plans-for-scripts

      - alert: QuorateFeedBehind
        expr: max by (job, feed, db) (quorate_feed_lag_seconds) > 30 or max by (job, feed, db) (quorate_feed_ended) == 1
        for: 1m
        labels:
          severity: ticket
        annotations:
          summary: "The feed {{ $labels.feed }} gets no changes"
          description: "`FEED INFO` shows whether it has ended, and `quorate status` which group it waits for."
          runbook: docs/messaging.md#retention-and-lag

      - alert: QuorateFeedConsumerBehind
        expr: max by (job, feed, db) (quorate_feed_consumer_lag_seconds) > 300
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "A group of the feed {{ $labels.feed }} is {{ $value | humanizeDuration }} behind"
          description: "It loses entries when retention drops them. `XINFO GROUPS` names the group."
          runbook: docs/messaging.md#retention-and-lag

      # Relays that have exited serve no metrics, so their names are remembered for a day.
      - alert: QuoratePostgresRelayInactive
        expr: >-
          group by (job, name) (last_over_time(quorate_relay_active[1d]))
          unless max by (job, name) (quorate_relay_active) == 1
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "No relay named {{ $labels.name }} is active"
          description: "SQL commits don't reach the cluster, so cached values go stale and jobs wait. The relays' logs say why."
          runbook: docs/runbook.md#sql-commits-dont-arrive

      # The lag of a standby that is cut off grows too, although commits arrive.
      - alert: QuoratePostgresRelayBehind
        expr: max by (job, name) (quorate_relay_lag_seconds and max_over_time(quorate_relay_active[1m]) == 1) > 30
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "The relay {{ $labels.name }} is {{ $value | humanizeDuration }} behind PostgreSQL"
          description: "Cached values may be that stale, and jobs start that late."
          runbook: docs/runbook.md#sql-commits-dont-arrive

      - alert: QuoratePostgresWalRetained
        expr: max by (job, name) (quorate_relay_retained_wal_bytes) > 4 * 1024 * 1024 * 1024
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "The replication slot {{ $labels.name }} retains {{ $value | humanize1024 }}B of WAL"
          description: "At max_slot_wal_keep_size, PostgreSQL invalidates the slot, and waiting commits lose their exact order. Without that limit, its disk fills."
          runbook: docs/runbook.md#sql-commits-dont-arrive

      - alert: QuoratePostgresDeadLetters
        expr: max by (job, name) (quorate_relay_dead_letters) > 0
        labels:
          severity: ticket
        annotations:
          summary: "The relay {{ $labels.name }} has {{ $value }} dead letters"
          description: "These transactions have committed in PostgreSQL, but their commands have failed in the cluster."
          runbook: docs/postgres.md#dead-letters

      - alert: QuoratePostgresRewound
        expr: time() - max by (job, name) (quorate_relay_last_rewind_timestamp_seconds > 0) < 3600
        labels:
          severity: ticket
        annotations:
          summary: "The database of the relay {{ $labels.name }} is at an earlier state"
          description: "It was restored, or has failed over to a standby that was behind. The cluster may have jobs and values of lost rows."
          runbook: docs/postgres.md#failovers-dumps-and-lost-slots

      - alert: QuoratePostgresOutboxLarge
        expr: max by (job, name) (quorate_relay_outbox_bytes) > 4 * 1024 * 1024 * 1024
        for: 15m
        labels:
          severity: ticket
        annotations:
          summary: "The outbox of the relay {{ $labels.name }} takes {{ $value | humanize1024 }}B"
          description: "A relay is behind or gone, or an open transaction holds up the vacuum."
          runbook: docs/runbook.md#sql-commits-dont-arrive

      - alert: QuorateClientsRefused
        expr: rate(quorate_client_connections_refused_total[5m]) > 0
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} refuses connections"
          description: "It has reached its connection limit."
          runbook: docs/connections.md#open-files

      - alert: QuorateLoginsFail
        expr: sum by (job, instance) (rate(quorate_access_denied_total{reason="auth"}[5m])) > 1
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $value | humanize }} logins a second fail at {{ $labels.instance }}"
          description: "A client has an old password, or someone is guessing passwords."
          runbook: docs/security.md#failed-logins
