# Alerts on the metrics of docs/reference/METRICS.md. `runbook` says what to do. In Prometheus' own configuration this is one of its
# `rule_files`; the chart makes a PrometheusRule of it. The masters of a cluster are one `job`, and its metanodes another one.
groups:
  - name: fusefs
    rules:
      - alert: FusefsNoLeadingMaster
        expr: count by (job) (last_over_time(fusefs_master_leader[1d])) unless on (job) (fusefs_master_leader == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No master leads. Mounts go on, and no volume can be made, mounted or repaired.
          runbook: docs/troubleshooting.md#fusefsnoleadingmaster
      - alert: FusefsMasterAway
        expr: max by (job) (fusefs_masters - fusefs_masters_reachable and fusefs_master_leader == 1) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The leading master misses {{ $value }} of the others.
          runbook: docs/troubleshooting.md#fusefsmasteraway
      - alert: FusefsNotWatched
        expr: absent(fusefs_master_leader)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Prometheus reads the metrics of no master.
          runbook: docs/troubleshooting.md#fusefsnotwatched
      - alert: FusefsPartitionStopped
        expr: max by (job) (fusefs_partitions_stopped) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: In {{ $value }} of the partitions I/O is blocked, because replicas are down.
          runbook: docs/troubleshooting.md#fusefspartitionstopped
      - alert: FusefsReplicaMissing
        expr: max by (job) (fusefs_partitions_degraded) > 0 or max by (job) (fusefs_partitions_short_of_replicas) > 0
        for: 45m
        labels: {severity: warning}
        annotations:
          summary: Replicas have been missing for longer than a repair takes, in {{ $value }} of the partitions.
          runbook: docs/troubleshooting.md#fusefsreplicamissing
      - alert: FusefsReplicasDiffer
        expr: max by (job) (max_over_time(fusefs_partitions_differing[1d])) > 0
        labels: {severity: critical}
        annotations:
          summary: Replicas have had different contents within the last day, in {{ $value }} of the partitions.
          runbook: docs/troubleshooting.md#fusefsreplicasdiffer
      - alert: FusefsMetanodeSilent
        expr: max by (job) (fusefs_metanodes - fusefs_metanodes_alive and fusefs_master_leader == 1) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The masters miss {{ $value }} of their metanodes.
          runbook: docs/troubleshooting.md#fusefsmetanodesilent
      - alert: FusefsNoRoom
        expr: fusefs_problems{key=~"space|memory"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Server {{ $labels.instance }} has too little {{ $labels.key }}. Such a metanode takes no new files.
          runbook: docs/troubleshooting.md#fusefsnoroom
      - alert: FusefsDiskNearlyFull
        expr: >-
          fusefs_disk_free_bytes < 3 * fusefs_disk_needed_bytes
          or fusefs_disk_used_bytes / (fusefs_disk_used_bytes + fusefs_disk_free_bytes - fusefs_disk_needed_bytes) >= 0.7
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The disk of server {{ $labels.instance }} is nearly full.
          runbook: docs/troubleshooting.md#fusefsdisknearlyfull
      - alert: FusefsMemoryNearlyFull
        expr: fusefs_memory_used_bytes / (fusefs_memory_limit_bytes > 0) > 0.75
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The memory of metanode {{ $labels.instance }} is nearly full.
          runbook: docs/troubleshooting.md#fusefsmemorynearlyfull
      - alert: FusefsDiskSick
        expr: fusefs_problems{key="disk"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The disk of server {{ $labels.instance }} is very slow, hangs or has failed.
          runbook: docs/troubleshooting.md#fusefsdisksick
      - alert: FusefsSlowSync
        expr: rate(fusefs_log_sync_seconds_sum[5m]) / rate(fusefs_log_sync_seconds_count[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Metanode {{ $labels.instance }} needs more than 0.1 s to sync its log.
          runbook: docs/troubleshooting.md#fusefsslowsync
      - alert: FusefsApplyLag
        expr: >-
          max by (job, volume, partition) (fusefs_replica_applied)
          - on (job, volume, partition) group_right () fusefs_replica_applied > 10000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A replica of partition {{ $labels.partition }} on {{ $labels.instance }} is far behind the others.
          runbook: docs/troubleshooting.md#fusefsapplylag
      - alert: FusefsStoreErrors
        expr: max by (job) (fusefs_client_problems{key="store"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: An object store is unreachable, slow or refuses requests. Reads, fsync and close wait for it.
          runbook: docs/troubleshooting.md#fusefsstoreerrors
      - alert: FusefsObjectsStay
        expr: fusefs_problems{key="objects"} > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: An object store does not delete what no file needs any more.
          runbook: docs/troubleshooting.md#fusefsobjectsstay
      - alert: FusefsCredentialsEnd
        expr: min by (job) (fusefs_store_keys_left_seconds) < 1200
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: The keys of the object stores end soon, and the cloud gives no newer ones.
          runbook: docs/troubleshooting.md#fusefscredentialsend
      - alert: FusefsMountWaits
        expr: max by (job) (fusefs_client_problems{key="waits"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: Applications wait for metadata.
          runbook: docs/troubleshooting.md#fusefsmountwaits
      - alert: FusefsMountNotServed
        expr: fusefs_mount_serving == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: No client serves volume {{ $labels.volume }} on the node of {{ $labels.instance }}.
          runbook: docs/troubleshooting.md#fusefsmountnotserved
      - alert: FusefsManyTakeovers
        expr: increase(fusefs_mount_takeovers_total[1h]) > 3
        labels: {severity: warning}
        annotations:
          summary: Clients of volume {{ $labels.volume }} end again and again.
          runbook: docs/troubleshooting.md#fusefsmanytakeovers
      - alert: FusefsJournalLeft
        expr: fusefs_journals_left > 0 or increase(fusefs_mount_events_total{reason="VolumeParked"}[1d]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: What applications wrote on the machine of {{ $labels.instance }} is in its journal and in no volume.
          runbook: docs/troubleshooting.md#fusefsjournalleft
      - alert: FusefsVolumeNearlyFull
        expr: >-
          max by (job, volume) (fusefs_volume_used_bytes / (fusefs_volume_capacity_bytes > 0)) > 0.9
          or max by (job, volume) (fusefs_volume_inodes / (fusefs_volume_inodes_max > 0)) > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Volume {{ $labels.volume }} is nearly full.
          runbook: docs/troubleshooting.md#fusefsvolumenearlyfull
      - alert: FusefsBackupLate
        expr: max by (job, volume) (fusefs_backup_unsaved_seconds - fusefs_backup_interval_seconds) >= 240
        labels: {severity: warning}
        annotations:
          summary: Volume {{ $labels.volume }} has changes that no backup has saved.
          runbook: docs/troubleshooting.md#fusefsbackuplate
      - alert: FusefsJobFailing
        expr: fusefs_job_failing > 0 or increase(fusefs_job_panics_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: Background job {{ $labels.name }} of server {{ $labels.instance }} keeps failing or has panicked.
          runbook: docs/troubleshooting.md#fusefsjobfailing
      - alert: FusefsFault
        expr: fusefs_problems{key!~"space|memory|disk|objects|job|plain-text|insecure"} > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Server {{ $labels.instance }} reports a fault of the kind {{ $labels.key }}.
          runbook: docs/troubleshooting.md#fusefsfault
