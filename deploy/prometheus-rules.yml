# Alerts for Norn. They expect one scrape job for each cluster, whose name begins with "norn". docs/operating/monitoring.md says more.
# Each expression is a query and one comparison: the test removes that to see whether the query finds its metrics.
groups:
  - name: norn-cluster
    rules:
      - alert: NornNodeDown
        expr: up{job=~"norn.*"} == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not serve its metrics."
          manual: docs/operating/failures.md#nodes-and-links
      # Service discovery drops a pod that is pending or gone, which then has no `up` series.
      - alert: NornNodeMissing
        expr: max by (job) (count by (job, instance) (norn_cluster_node_info{job=~"norn.*"})) - count by (job) (up{job=~"norn.*"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} registered nodes of {{ $labels.job }} are not among its scrape targets."
          manual: docs/operating/deployment.md#kubernetes
      - alert: NornClusterMissing
        expr: (count by (job) (last_over_time(up{job=~"norn.*"}[1d])) unless count by (job) (up{job=~"norn.*"})) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has lost all its scrape targets."
          manual: docs/operating/deployment.md#kubernetes
      - alert: NornNothingScraped
        expr: absent(up{job=~"norn.*"}) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "No job whose name begins with norn has a scrape target."
          manual: docs/operating/monitoring.md#prometheus-and-grafana
      - alert: NornNoSingleController
        expr: sum by (job) (kafka_controller_kafkacontroller_activecontrollercount{job=~"norn.*"}) != 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has {{ $value }} active controllers."
          manual: docs/operating/failures.md#nodes-and-links
      - alert: NornQuorumUnreachable
        expr: norn_quorum_unreachable{job=~"norn.*"} > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reaches no metadata quorum."
          manual: docs/operating/disaster-recovery.md#recovering-from-a-lost-majority
      - alert: NornPartitionsWithoutLeader
        expr: sum by (job) (kafka_controller_kafkacontroller_offlinepartitionscount{job=~"norn.*"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} have no leader."
          manual: docs/operating/failures.md#a-partition-without-a-leader
      - alert: NornTooFewReplicasInSync
        expr: kafka_server_replicamanager_underminisrpartitioncount{job=~"norn.*"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions led by {{ $labels.instance }} reject acks=all."
          manual: docs/operating/troubleshooting.md#replicas-do-not-catch-up
      - alert: NornReplicasOutOfSync
        expr: kafka_server_replicamanager_underreplicatedpartitions{job=~"norn.*"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions led by {{ $labels.instance }} have a replica that is not in sync."
          manual: docs/operating/troubleshooting.md#replicas-do-not-catch-up
      - alert: NornInternalTopicsLackReplicas
        expr: max by (job) (norn_internal_partitions_short{job=~"norn.*"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} internal partitions of {{ $labels.job }} have too few replicas: run norn cluster balance."
          manual: docs/operating/scaling.md#automatic-repair
      - alert: NornPartitionsMisplaced
        expr: max by (job) (norn_partitions_short{job=~"norn.*"} + norn_partitions_sharing_racks{job=~"norn.*"}) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} lack replicas or racks: run norn cluster health."
          manual: docs/operating/scaling.md#automatic-repair
      - alert: NornRepairBlocked
        expr: norn_repair_blocked_partitions{job=~"norn.*"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.instance }} wait for a repair."
          manual: docs/operating/failures.md#corrupt-records
      - alert: NornClientsRejected
        expr: max_over_time(norn_rejection_causes{job=~"norn.*"}[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects connections, new topics or new client state; its /healthz says why."
          manual: docs/operating/monitoring.md#health-issues
      - alert: NornBrokersFenced
        expr: max by (job) (norn_fenced_brokers{job=~"norn.*"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} brokers of {{ $labels.job }} are fenced."
          manual: docs/operating/failures.md#nodes-and-links
      - alert: NornPeersUnreachable
        expr: norn_unreachable_peers{job=~"norn.*"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $value }} other nodes."
          manual: docs/operating/failures.md#nodes-and-links
      - alert: NornNodeIsolated
        expr: norn_isolated_partitions{job=~"norn.*"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is isolated, and rejects records for {{ $value }} partitions."
          manual: docs/operating/failures.md#an-isolated-node
      - alert: NornReplicasStuck
        expr: norn_stuck_replicas{job=~"norn.*"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} followers of {{ $labels.instance }} make no progress."
          manual: docs/operating/troubleshooting.md#replicas-do-not-catch-up
      - alert: NornTopicsFrozen
        expr: norn_frozen_topics{job=~"norn.*"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot honour the settings of {{ $value }} topics."
          manual: docs/operating/upgrades.md#a-binary-that-is-too-old
      - alert: NornSharePartitionsStalled
        expr: norn_share_stalled_partitions{job=~"norn.*"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot store the state of {{ $value }} share-partitions."
          manual: docs/operating/consumers.md#share-groups
      - alert: NornShareStateCorrupt
        expr: norn_share_state_corrupt_partitions{job=~"norn.*"} > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has lost state of share groups, which may get accepted records again."
          manual: docs/operating/consumers.md#lost-state
      - alert: NornRemovalBlocked
        expr: norn_blocked_removals{job=~"norn.*"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The removal of {{ $value }} nodes of {{ $labels.job }} cannot go on."
          manual: docs/operating/scaling.md#removing-a-node
      - alert: NornBootstrapsAlone
        expr: norn_bootstraps_alone{job=~"norn.*"} > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} would bootstrap a second cluster after losing its disk."
          manual: docs/operating/scaling.md#growing-a-single-node
      - alert: NornRetentionDiffers
        expr: norn_retention_overruled_settings{job=~"norn.*"} > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps more records than its settings say, because another broker would keep them."
          manual: docs/operating/configuration.md#brokers-whose-retention-differs
      - alert: NornConflictingPeers
        expr: norn_conflicting_peers{job=~"norn.*"} > 0
        labels: {severity: critical}
        annotations:
          summary: "The metadata of {{ $labels.instance }} conflicts with another node's, because a voter has lost its data."
          manual: docs/operating/disaster-recovery.md#the-only-voter-has-lost-its-data
      - alert: NornUncleanElection
        expr: increase(kafka_controller_controllerstats_uncleanleaderelections_total{job=~"norn.*"}[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has become a leader although it may lack committed records."
          manual: docs/operating/failures.md#a-partition-without-a-leader
  - name: norn-storage
    rules:
      - alert: NornDirectoryOffline
        expr: kafka_log_logmanager_offlinelogdirectorycount{job=~"norn.*"} > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} data directories of {{ $labels.instance }} are offline."
          manual: docs/operating/failures.md#disks
      - alert: NornReplicasOffline
        expr: kafka_server_replicamanager_offlinereplicacount{job=~"norn.*"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} are offline."
          manual: docs/operating/failures.md#disks
      - alert: NornDiskFilling
        expr: norn_log_directory_free_bytes{job=~"norn.*"} / norn_log_directory_total_bytes{job=~"norn.*"} < 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The volume of {{ $labels.log_directory }} on {{ $labels.instance }} has {{ $value | humanizePercentage }} of its space left."
          manual: docs/operating/failures.md#freeing-space
      - alert: NornDiskFull
        expr: norn_log_directories_low_on_space{job=~"norn.*"} > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} data directories of {{ $labels.instance }} have too little space, and reject records."
          manual: docs/operating/failures.md#disks
      - alert: NornDiskStalled
        expr: norn_stalled_partitions{job=~"norn.*"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions on {{ $labels.instance }} wait for a disk that does not respond."
          manual: docs/operating/failures.md#disks
      - alert: NornSyncsSlow
        expr: histogram_quantile(0.99, rate(norn_log_sync_seconds_bucket{job=~"norn.*"}[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One in 100 syncs of {{ $labels.log_directory }} on {{ $labels.instance }} takes {{ $value | humanize }} s or more."
          manual: docs/operating/failures.md#disks
      - alert: NornCorruptRecords
        expr: increase(norn_corrupt_batches_total{job=~"norn.*"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found corrupt records."
          manual: docs/operating/failures.md#corrupt-records
      - alert: NornLogFilesLost
        expr: norn_log_losses_total{job=~"norn.*"} > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has opened {{ $value }} logs with files missing, truncated or replaced."
          manual: docs/operating/failures.md#corrupt-records
      - alert: NornMetadataRepaired
        expr: norn_metadata_log_repairs_total{job=~"norn.*"} + norn_metadata_snapshot_repairs_total{job=~"norn.*"} > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} had corrupt metadata files since its start."
          manual: docs/operating/failures.md#a-corrupt-metadata-log
      - alert: NornFileDescriptorsShort
        expr: norn_descriptor_shortage{job=~"norn.*"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Files take three quarters of the file descriptors on {{ $labels.instance }}."
          manual: docs/reference/limits.md#open-files
      - alert: NornCompactionFails
        expr: kafka_log_logcleanermanager_uncleanable_partitions_count{job=~"norn.*"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} cannot be compacted."
          manual: docs/operating/compaction.md#failures
  - name: norn-tiered-storage
    rules:
      - alert: NornTieringFails
        expr: norn_tier_failing{job=~"norn.*"} > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot use the object store, so its disks fill up."
          manual: docs/reference/tiered-storage.md#failures
      - alert: NornTieringLags
        expr: norn_tier_copy_lag_offsets{job=~"norn.*"} > 1000000
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} offsets led by {{ $labels.instance }} await their copy to the object store."
          manual: docs/reference/tiered-storage.md#failures
      - alert: NornTieredReadsFail
        expr: rate(norn_tier_read_errors_total{job=~"norn.*"}[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} reads from the object store a second fail on {{ $labels.instance }}."
          manual: docs/reference/tiered-storage.md#failures
      - alert: NornTieredOffsetsLost
        expr: increase(norn_tier_lost_offsets_total{job=~"norn.*"}[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has lost tiered records that neither a replica nor the object store could provide."
          manual: docs/reference/tiered-storage.md#failures
      - alert: NornTieredObjectsRepaired
        expr: increase(norn_tier_repaired_objects_total{job=~"norn.*"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has replaced missing or corrupt objects. Check the others with `norn tier verify`."
          manual: docs/reference/tiered-storage.md#failures
      - alert: NornTieredRecordsForked
        expr: norn_tier_forks{job=~"norn.*"} > 0
        labels: {severity: warning}
        annotations:
          summary: "The object store keeps {{ $value }} forks, with records that the logs of {{ $labels.job }} lack."
          manual: docs/reference/tiered-storage.md#forks
      - alert: NornStoreKeysNotReloaded
        expr: increase(norn_tier_key_errors_total{job=~"norn.*"}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use its changed keys for the object store."
          manual: docs/reference/tiered-storage.md#credentials
  - name: norn-clients
    rules:
      - alert: NornProduceSlow
        expr: histogram_quantile(0.99, rate(kafka_network_requestmetrics_totaltime_seconds_bucket{job=~"norn.*",request="Produce"}[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One in 100 Produce requests on {{ $labels.instance }} takes {{ $value | humanize }} s or more."
          manual: docs/operating/troubleshooting.md#requests-hang
      - alert: NornConsumerBehind
        expr: max by (job, group, topic) (norn_consumer_lag_records{job=~"norn.*"}) > 100000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The group {{ $labels.group }} is {{ $value | humanize }} records behind in {{ $labels.topic }}."
          manual: docs/operating/monitoring.md#prometheus-and-grafana
      - alert: NornConsumerLostRecords
        expr: max by (job, group, topic) (norn_consumer_lost_records{job=~"norn.*"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} records of {{ $labels.topic }} were deleted before the group {{ $labels.group }} read them."
          manual: docs/operating/consumers.md#consumer-groups
      - alert: NornTransactionsHang
        expr: kafka_server_replicamanager_partitionswithlatetransactionscount{job=~"norn.*"} > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions led by {{ $labels.instance }} have a transaction that is open for too long."
          manual: docs/operating/transactions.md#hanging-transactions
      - alert: NornHangingTransactionAborted
        expr: increase(norn_hanging_transactions_aborted_total{job=~"norn.*"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has aborted a transaction that no coordinator knew."
          manual: docs/operating/transactions.md#hanging-transactions
      - alert: NornTransactionsBlocked
        expr: norn_transactions_overdue{job=~"norn.*"} + norn_transaction_coordinators_blocked{job=~"norn.*"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot complete transactions."
          manual: docs/internals/transactions.md#a-blocked-coordinator
      - alert: NornClientsThrottled
        expr: rate(norn_quota_throttle_seconds_total{job=~"norn.*"}[5m]) > 0.5
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "Clients of {{ $labels.instance }} wait for their {{ $labels.quota }} most of the time."
          manual: docs/security/quotas.md#throttling
  - name: norn-security
    rules:
      - alert: NornCertificateExpiresSoon
        expr: (norn_tls_certificate_expiry_timestamp_seconds{job=~"norn.*"} - time()) / 86400 < 14
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.listener }} on {{ $labels.instance }} expires in {{ $value | humanize }} days."
          manual: docs/security/tls.md#changing-certificates
      - alert: NornCertificateExpires
        expr: (norn_tls_certificate_expiry_timestamp_seconds{job=~"norn.*"} - time()) / 86400 < 2
        labels: {severity: critical}
        annotations:
          summary: "The certificate of {{ $labels.listener }} on {{ $labels.instance }} expires in {{ $value | humanize }} days."
          manual: docs/security/tls.md#changing-certificates
      - alert: NornKeysNotReloaded
        expr: norn_tls_reload_failing{job=~"norn.*"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The key or trust files of {{ $labels.listener }} on {{ $labels.instance }} are invalid. The node would not start again."
          manual: docs/security/tls.md#changing-certificates
      - alert: NornHandshakesFail
        expr: rate(norn_tls_handshake_failures_total{job=~"norn.*"}[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} TLS handshakes a second fail at {{ $labels.listener }} on {{ $labels.instance }}."
          manual: docs/security/tls.md#certificates
      - alert: NornLoginsFail
        expr: rate(kafka_server_socketservermetrics_failed_authentication_total{job=~"norn.*"}[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} logins a second fail at {{ $labels.listener }} on {{ $labels.instance }}."
          manual: docs/security/acls.md#the-audit-log
      - alert: NornTokenKeysNotFetched
        expr: norn_jwks_failing{job=~"norn.*"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot fetch the keys that sign OAUTHBEARER tokens."
          manual: docs/security/sasl.md#tokens
      - alert: NornRequestsDenied
        expr: rate(norn_authorization_denials_total{job=~"norn.*"}[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} denies {{ $value | humanize }} operations a second. Its audit log names them."
          manual: docs/security/acls.md#the-audit-log
      - alert: NornAclsNotEnforced
        expr: norn_authorizer_auditing{job=~"norn.*"} > 0
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is still in audit mode, and allows what its ACLs deny."
          manual: docs/security/acls.md#audit-mode
  - name: norn-mirrors
    rules:
      - alert: NornMirrorHalted
        expr: norn_mirror_halted_topics{job=~"norn.*"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Mirror {{ $labels.mirror }} has halted {{ $value }} topics, which its source no longer continues."
          manual: docs/reference/mirrors.md#halted-topics
      - alert: NornMirrorCopyFails
        expr: norn_mirror_failing_partitions{job=~"norn.*"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Mirror {{ $labels.mirror }} cannot copy {{ $value }} partitions on {{ $labels.instance }}."
          manual: docs/reference/mirrors.md#errors
      - alert: NornMirrorSyncFails
        expr: norn_mirror_sync_failing{job=~"norn.*"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Mirror {{ $labels.mirror }} cannot copy topics, settings, offsets or ACLs."
          manual: docs/reference/mirrors.md#errors
      - alert: NornMirrorBehind
        expr: norn_mirror_behind_seconds{job=~"norn.*"} > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Mirror {{ $labels.mirror }} is {{ $value | humanizeDuration }} behind its source."
          manual: docs/reference/mirrors.md#errors
      - alert: NornMirrorSkippedRecords
        expr: increase(norn_mirror_skipped_offsets_total{job=~"norn.*"}[1h]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Mirror {{ $labels.mirror }} lacks records that its source has deleted before they were copied."
          manual: docs/reference/mirrors.md#differences
      - alert: NornMirrorDiffers
        expr: norn_mirror_unaccepted_differences{job=~"norn.*"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Mirror {{ $labels.mirror }} has {{ $value }} differences from its source that nobody has accepted."
          manual: docs/reference/mirrors.md#differences
      - alert: NornMirrorWarns
        expr: norn_mirror_lasting_warnings{job=~"norn.*"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Mirror {{ $labels.mirror }} holds offsets back, or groups still commit at its source."
          manual: docs/reference/mirrors.md#offsets-of-groups
      - alert: NornMirrorFilesUnusable
        expr: norn_mirror_unusable_files{job=~"norn.*"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Mirror {{ $labels.mirror }} cannot use its changed credentials on {{ $labels.instance }}."
          manual: docs/reference/mirrors.md#credentials
      - alert: NornMirrorLateRecords
        expr: norn_mirror_late_offsets{job=~"norn.*"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Mirror {{ $labels.mirror }} is promoted, but producers have still written to its source."
          manual: docs/reference/mirrors.md#planned-promotions
