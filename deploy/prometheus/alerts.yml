# Alerts for holdfast, for `rule_files` of prometheus.yml.
#
# The rules expect a job named `holdfast` that scrapes /metrics of every node, at --metrics-listen or --admin-listen.
# The group `holdfast-backup` expects a job of that name, which scrapes --http of every backup agent.
# docs/reference/metrics.md describes the metrics, and docs/operations/recovery.md the recovery procedures.
# After a change, run `scripts/check-deploy alerts`: deploy/tests/alerts.yml has test cases for every rule.
groups:
  - name: holdfast
    rules:
      - alert: HoldfastNodeDown
        expr: up{job="holdfast"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is down"
          description: "Prometheus cannot scrape the node. A three-node cluster tolerates one failed node, and loses its quorum with the second. Check the end of the node's log and restart it; `holdfast status` shows the other nodes."

      # The other rules compare metrics, and cannot fire while no node exports any.
      - alert: HoldfastClusterUnavailable
        expr: absent(holdfast_raft_has_leader{job="holdfast"} == 1)
        for: 1m
        labels:
          job: holdfast
          severity: critical
        annotations:
          summary: "No holdfast node reports a leader"
          description: "All nodes are down, still starting or without a quorum, or Prometheus cannot scrape them. Run `holdfast status`, and check the targets of the job."

      # Fires in the last 7 days, or in the last fifth of a shorter lifetime.
      - alert: HoldfastCertificateEnds
        expr: |
          holdfast_certificate_end_time_seconds - time() < 7 * 86400
          unless holdfast_certificate_renewal_time_seconds > time()
        labels:
          severity: warning
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "After it expires, clients and peers cannot connect. Renew the certificate; the node reloads it without a restart. `holdfast doctor` on the node names the file."

      # Fires in the last 90 days, or in the last fifth of a shorter lifetime.
      - alert: HoldfastCaEnds
        expr: holdfast_ca_end_time_seconds - time() and holdfast_ca_renewal_time_seconds < time()
        labels:
          severity: warning
        annotations:
          summary: "A CA of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "After it expires, most clients reject the node. See `Rotate the CA` in docs/operations/tls.md. `holdfast doctor` on the node names the file."

      - alert: HoldfastCertificateRevoked
        expr: holdfast_certificate_revoked == 1
        labels:
          severity: critical
        annotations:
          summary: "A certificate of {{ $labels.instance }} is revoked"
          description: "Peers that have the same revocation list reject the node. Issue a new certificate and key; the node reloads them without a restart. `holdfast doctor` on the node names the file."

      - alert: HoldfastRevocationListOutdated
        expr: holdfast_crl_next_update_time_seconds < time()
        labels:
          severity: warning
        annotations:
          summary: "A certificate revocation list of {{ $labels.instance }} is outdated"
          description: "The node still applies the list, but may accept certificates that were revoked later. Install the CA's current list; `holdfast cert crl` renews that of the built-in CA."

      - alert: HoldfastRevocationListReloadFailed
        expr: holdfast_crl_reload_failed == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot reload a certificate revocation list"
          description: "The node applies the previous list, so it misses newer revocations, and a malformed file prevents its next start. Its log names the file and the fault."

      - alert: HoldfastRevocationsDiffer
        expr: max by (job) (holdfast_crl_revoked_checksum) != min by (job) (holdfast_crl_revoked_checksum)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The nodes of {{ $labels.job }} have different revoked certificates"
          description: "A revoked certificate can use a node that lacks its revocation. Compare holdfast_crl_revoked_certificates across the nodes, and install the same lists on all of them. If the lists no longer have a revocation, see `Remembered revocations` in docs/operations/tls.md."

      - alert: HoldfastRevocationsNotSaved
        expr: holdfast_crl_save_failed == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot save its revoked certificates"
          description: "The node rejects them, but after a restart it would know the new ones only from its installed lists. Its log names the cause, such as a full disk."

      - alert: HoldfastJwtKeyUnknown
        expr: increase(holdfast_jwt_unknown_key_total[2m]) > 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} rejects JWTs with an unknown key ID"
          description: "The issuer has probably rotated its key, and clients are locked out as their tokens are renewed. Refresh the file --jwt-keys on every node; see `Refresh the keys` in docs/operations/authentication.md."

      - alert: HoldfastJwtKeysReloadFailed
        expr: holdfast_jwt_keys_reload_failed == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot reload its JWT keys"
          description: "The node keeps its previous keys, so it refuses the tokens of a new key and accepts those of a removed one. Its log names the problem in the file --jwt-keys."

      - alert: HoldfastNoLeader
        expr: max by (job) (holdfast_raft_has_leader) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} has no leader and cannot accept writes"
          description: "A majority of the nodes must be running and able to reach each other's --peer-listen ports. `curl NODE/readyz` lists the failing checks of a node."

      - alert: HoldfastNotReady
        expr: holdfast_ready == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is running but not ready"
          description: "`curl {{ $labels.instance }}/readyz` lists the failing checks."

      - alert: HoldfastLeaderChangesOften
        expr: increase(holdfast_raft_leader_changes_total[15m]) > 3
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} saw {{ $value | humanize }} leader changes in 15 minutes"
          description: "Each leader change briefly pauses requests. Check the logs for slow disks, event loop stalls and lost peer connections. Raise --election-timeout-ms if the hosts often stall for longer than the timeout."

      - alert: HoldfastPeerDisconnected
        expr: holdfast_raft_peer_connected == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is not connected to node {{ $labels.peer }}"
          description: "Check that the peer is running and that its --peer-listen port is reachable from this node. Both nodes log why the connection closed."

      - alert: HoldfastLagGrows
        expr: holdfast_raft_peer_lag_entries > 10000 and deriv(holdfast_raft_peer_lag_entries[5m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Replication lag of node {{ $labels.peer }} is {{ $value | humanize }} entries and growing"
          description: "The node's disk, CPU or network is slower than those of the other nodes. Compare the durable write latency of the nodes."

      - alert: HoldfastDiskNearlyFull
        expr: holdfast_disk_free_bytes / (holdfast_disk_free_bytes + holdfast_disk_used_bytes) < 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its disk space left"
          description: "When the disk is full, writes that add data are rejected. Enlarge the disk, raise --space-max, limit a log with `holdfast log retain`, delete keys, or retain less history; see `Full disk` in docs/operations/recovery.md."

      - alert: HoldfastWritesRefused
        expr: holdfast_writes_refused == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} refuses writes"
          description: "`holdfast status` names the cause and its remedy, and holdfast_condition has the cause as a label: a lack of disk space, inodes, file descriptors or memory, missing data files, or an etcd alarm. An alarm stops only the etcd API, until you run `etcdctl alarm disarm`."

      - alert: HoldfastClockSkew
        expr: holdfast_condition{condition="clock_skew"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.instance }} is more than 10 s from that of a majority"
          description: "The cluster time ignores this clock. Synchronize it with NTP before a second clock fails; see `Clocks` in docs/operations/sizing.md."

      - alert: HoldfastClusterTimeSkew
        expr: holdfast_condition{condition=~"cluster_time_ahead|cluster_time_behind"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The cluster time on {{ $labels.instance }} is more than 10 s from the clocks of the voters"
          description: "`holdfast status` names the remedy. Correct a wrong clock before you restart a single node; see `Clocks` in docs/operations/sizing.md."

      - alert: HoldfastHistoryCutShort
        expr: increase(holdfast_history_cuts_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "The history on {{ $labels.instance }} ends earlier than configured"
          description: "The node is short of disk space, or a size limit has been reached; its log names the cause. Enlarge the disk, raise --history-bytes-max, or shorten --history to what fits."

      - alert: HoldfastReaderOvertaken
        expr: max without (instance, pod) (holdfast_history_overtaken_readers) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "History was compacted before {{ $value }} named readers had read it"
          description: "`holdfast tail --readers` lists their positions. Resynchronize each reader, or remove an abandoned one with `holdfast tail --forget NAME`."

      # In these two alerts, a Kafka group counts once for each partition.
      - alert: HoldfastConsumerLagging
        expr: max without (instance, pod) (holdfast_lagging_consumers) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Retention will soon discard messages that {{ $value }} consumers or Kafka groups have not read"
          description: "`holdfast log list` shows the lag of each consumer and Kafka group. Restart or speed up those that are behind, or lengthen the retention with `holdfast log retain`."

      - alert: HoldfastConsumerOvertaken
        expr: max without (instance, pod) (holdfast_overtaken_consumers) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Logs have discarded messages that {{ $value }} consumers or Kafka groups had not read"
          description: "`holdfast log list` shows which consumers and Kafka groups have missed messages. Let them skip the missed messages, and consider a longer retention. Remove an abandoned consumer with `holdfast log forget`, and an abandoned group with `holdfast log delete @group/NAME`."

      # Only the leader counts, because a node that is cut off does not see a transaction end.
      - alert: HoldfastTransactionHoldsBackReaders
        expr: max without (instance, pod) (holdfast_transaction_age_seconds > 900 and ignoring (transaction, role) holdfast_raft_role{role="leader"})
        labels:
          severity: warning
        annotations:
          summary: "Kafka transaction {{ $labels.transaction }} has been open for {{ $value | humanizeDuration }}, and holds back readers"
          description: "`holdfast log list` shows the transaction, its logs and its timeout. Restart its producer, or discard its messages with `holdfast log abort ID`. If it is an orphan or older than its timeout, give the leader a Kafka port."

      - alert: HoldfastQuotaNearlyFull
        expr: max without (instance, pod) (holdfast_quota_keys / holdfast_quota_keys_max > 0.9 or holdfast_quota_bytes / holdfast_quota_bytes_max > 0.9)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Quota {{ $labels.quota }} is {{ $value | humanizePercentage }} full"
          description: "`holdfast quota list` shows the prefix or znode with this ID. Delete data there, or raise the limit with `holdfast quota set`."

      - alert: HoldfastQuotaExceeded
        expr: sum without (instance, pod) (increase(holdfast_quota_rejections_total[5m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "Quota {{ $labels.quota }} rejects writes"
          description: "`holdfast quota list` shows the prefix or znode with this ID. Other data is not affected. Delete data there, or raise the limit with `holdfast quota set`."

      - alert: HoldfastSlowDurableWrites
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(holdfast_durable_write_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "p99 durable write latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          description: "Every write waits for the disks of a majority of the nodes. Check the disk's health and whether other processes use it. A network disk may have exhausted its burst credits."

      - alert: HoldfastSlowWrites
        expr: histogram_quantile(0.99, sum by (job, le) (rate(holdfast_request_duration_seconds_bucket{class="write"}[5m]))) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "p99 write latency is {{ $value | humanizeDuration }}"
          description: "Compare the durable write latency, replication lag and CPU usage of the nodes. A write is as slow as the slowest node of the quorum that commits it."

      - alert: HoldfastDamageFound
        expr: increase(holdfast_scrub_damaged_total[1h]) > 0 or holdfast_wal_damaged_entries > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} found corrupt data on its disk"
          description: "The node keeps running and repairs the data from its peers. Repeated corruption means that the disk is failing: replace it, and restore the node's data with `holdfast member rebuild`."

      - alert: HoldfastStateRenewed
        expr: increase(holdfast_state_renewals_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} reloaded its in-memory state after it failed verification"
          description: "No data was lost. If this happens again, test the host's memory."

      - alert: HoldfastCheckpointsFail
        expr: increase(holdfast_checkpoints_total{result="failed"}[1h]) > 3
        labels:
          severity: warning
        annotations:
          summary: "Checkpoints are failing on {{ $labels.instance }}"
          description: "The Raft log grows until a checkpoint succeeds. The node logs the cause, which is usually a full disk."

      - alert: HoldfastConnectionsNearlyAllTaken
        expr: holdfast_connections / holdfast_connections_max > 0.9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is at {{ $value | humanizePercentage }} of its connection limit"
          description: "At the limit, the node rejects new connections. Reuse connections in your applications, or raise --connections-max and the open file limit."

      - alert: HoldfastClientsTakeNoAnswers
        expr: holdfast_client_bytes / holdfast_client_bytes_max > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Requests and responses use {{ $value | humanizePercentage }} of the client memory limit on {{ $labels.instance }}"
          description: "Near the limit, the node slows or disconnects the clients that hold the most, and names them in its log. Fix those clients, or raise --client-bytes-max. If holdfast_client_bytes_max is below that setting, the node is short of memory: raise its memory limit."

      - alert: HoldfastRequestsTurnedAway
        expr: sum by (job, instance) (rate(holdfast_requests_total{result="too_many_requests"}[5m])) > 10
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is overloaded"
          description: "The node rejects some requests with too_many_requests, and clients must retry them. `holdfast top` shows the load and disk latency of each node."

      - alert: HoldfastMemberReplaced
        expr: increase(holdfast_member_replacements_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} replaced a member that had lost its data"
          description: "The cluster has repaired itself, but the cause remains. The leader's log names the member; find out why its volume was empty."

      - alert: HoldfastNodeNotAdmitted
        expr: max by (job, peer) (holdfast_member_waiting) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Empty node {{ $labels.peer }} is waiting to join {{ $labels.job }}"
          description: "The `reason` label of the metric and the leader's log say why, and docs/operations/membership.md lists the actions."

  - name: holdfast-backup
    rules:
      # Does not fire if Prometheus has no job for agents.
      - alert: HoldfastBackupNotRunning
        expr: |
          count by (job) (up{job="holdfast-backup"})
          unless on (job) holdfast_backup_active + holdfast_backup_waiting > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "No backup agent is active"
          description: "New writes are not archived. Check the log of each agent: it may have exited, or cannot reach the cluster or the store."

      - alert: HoldfastBackupBehind
        expr: holdfast_backup_restorable_age_seconds > holdfast_backup_every_seconds + 120
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The newest restorable point of {{ $labels.instance }} is {{ $value | humanizeDuration }} old"
          description: "Later writes would be lost with the cluster. The agent's log shows whether the store, the cluster or a new base is failing."

      # The second condition covers an agent that finds the gap before its first scrape.
      - alert: HoldfastBackupGap
        expr: |
          increase(holdfast_backup_history_losses_total[1h]) > 0
          or holdfast_backup_history_losses_total > 0 unless holdfast_backup_history_losses_total offset 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has missed changes"
          description: "The cluster compacted changes before the agent read them, so some points in time cannot be restored. The agent takes a new base automatically, and `holdfast backup list URL` shows the gap. Retain more history, or raise --spool-bytes-max."

      - alert: HoldfastBackupLogGap
        expr: |
          increase(holdfast_backup_log_losses_total[1h]) > 0
          or holdfast_backup_log_losses_total > 0 unless holdfast_backup_log_losses_total offset 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has missed messages of a log"
          description: "A log discarded messages before the agent read them, so that log is incomplete at some points in time. `holdfast backup list URL` names it. Raise its retention, or give the agent a faster link to the cluster and the store."

      - alert: HoldfastBackupObjectsLost
        expr: |
          increase(holdfast_backup_object_losses_total[1h]) > 0
          or holdfast_backup_object_losses_total > 0 unless holdfast_backup_object_losses_total offset 1h
        labels:
          severity: critical
        annotations:
          summary: "Objects have disappeared from the archive of {{ $labels.instance }}"
          description: "Another program or a lifecycle rule has deleted objects, or the archive's volume has changed. The agent takes a new base if it needs one, and `holdfast backup list URL` shows what is still restorable."

      - alert: HoldfastBackupBaseOld
        expr: holdfast_backup_base_age_seconds > 1.5 * holdfast_backup_base_every_seconds + 600
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The newest base of {{ $labels.instance }} is {{ $value | humanizeDuration }} old"
          description: "Restores take longer, and retention cannot delete old objects. The agent's log says why bases fail; check the free space in --spool-dir."

      - alert: HoldfastBackupVerificationFailed
        expr: |
          increase(holdfast_backup_verification_failures_total[1h]) > 0
          or holdfast_backup_verification_failures_total > 0 unless holdfast_backup_verification_failures_total offset 1h
        labels:
          severity: critical
        annotations:
          summary: "A base of {{ $labels.instance }} failed its verification"
          description: "An object is corrupt or missing, or a base differs from the changes that lead to it. The agent takes a new base. `holdfast backup verify URL --deep` lists the affected objects."

      - alert: HoldfastBackupNotVerified
        expr: holdfast_backup_verification_age_seconds > 2 * holdfast_backup_base_every_seconds + 600
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has not verified a base for {{ $value | humanizeDuration }}"
          description: "The archive may not be restorable, and retention deletes nothing. Check the agent's log, and the free space in --spool-dir."

      - alert: HoldfastBackupSpoolFilling
        expr: holdfast_backup_spool_bytes / holdfast_backup_spool_bytes_max > 0.5
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The spool of {{ $labels.instance }} is {{ $value | humanizePercentage }} full"
          description: "The store is unavailable or too slow. When the spool is full, the agent stops reading, and the archive gets a gap once the cluster compacts its history."
