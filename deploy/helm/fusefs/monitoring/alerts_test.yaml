# Which series raise an alert and which do not: promtool test rules alerts_test.yaml (scripts/check-chart does it)
rule_files: [alerts.yaml]
evaluation_interval: 30s
tests:
  - name: the masters lose their quorum, and later all of them are gone
    interval: 1m
    input_series:
      - {series: 'fusefs_master_leader{job="masters", instance="a"}', values: '1+0x5 0+0x10 stale'}
      - {series: 'fusefs_master_leader{job="masters", instance="b"}', values: '0+0x15 stale'}
      - {series: 'fusefs_master_leader{job="others", instance="c"}', values: '1+0x40'}
    alert_rule_test:
      - {alertname: FusefsNoLeadingMaster, eval_time: 5m, exp_alerts: []}
      - alertname: FusefsNoLeadingMaster
        eval_time: 8m
        exp_alerts: &no_leader
          - exp_labels: {severity: critical, job: masters}
            exp_annotations:
              summary: No master leads. Mounts go on, and no volume can be made, mounted or repaired.
              runbook: docs/troubleshooting.md#fusefsnoleadingmaster
      - {alertname: FusefsNoLeadingMaster, eval_time: 30m, exp_alerts: *no_leader}

  - name: a repair that ends in time is no alert, and one that does not is, whichever master leads
    interval: 1m
    input_series:
      - {series: 'fusefs_partitions_degraded{job="quick", instance="a"}', values: '0+0x5 12+0x20 0+0x60'}
      - {series: 'fusefs_partitions_degraded{job="stuck", instance="a"}', values: '12+0x30 0+0x60'}
      - {series: 'fusefs_partitions_degraded{job="stuck", instance="b"}', values: '0+0x30 12+0x60'}
    alert_rule_test:
      - alertname: FusefsReplicaMissing
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: stuck}
            exp_annotations:
              summary: Replicas have been missing for longer than a repair takes, in 12 of the partitions.
              runbook: docs/troubleshooting.md#fusefsreplicamissing

  - name: partitions without a majority
    interval: 1m
    input_series:
      - {series: 'fusefs_partitions_stopped{job="masters", instance="a"}', values: '0+0x2 3+0x10'}
    alert_rule_test:
      - {alertname: FusefsPartitionStopped, eval_time: 3m, exp_alerts: []}
      - alertname: FusefsPartitionStopped
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, job: masters}
            exp_annotations:
              summary: In 3 of the partitions I/O is blocked, because replicas are down.
              runbook: docs/troubleshooting.md#fusefspartitionstopped

  - name: replicas that have differed are an alarm also after the master that knew it
    interval: 1m
    input_series:
      - {series: 'fusefs_partitions_differing{job="masters", instance="a"}', values: '0 0 1 0+0x60'}
    alert_rule_test:
      - {alertname: FusefsReplicasDiffer, eval_time: 1m, exp_alerts: []}
      - alertname: FusefsReplicasDiffer
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, job: masters}
            exp_annotations:
              summary: Replicas have had different contents within the last day, in 1 of the partitions.
              runbook: docs/troubleshooting.md#fusefsreplicasdiffer

  - name: only the leading master knows which metanodes are silent
    interval: 1m
    input_series:
      - {series: 'fusefs_master_leader{job="masters", instance="a"}', values: '1+0x10'}
      - {series: 'fusefs_metanodes{job="masters", instance="a"}', values: '3+0x10'}
      - {series: 'fusefs_metanodes_alive{job="masters", instance="a"}', values: '2+0x10'}
      - {series: 'fusefs_master_leader{job="masters", instance="b"}', values: '0+0x10'}
      - {series: 'fusefs_metanodes{job="masters", instance="b"}', values: '3+0x10'}
      - {series: 'fusefs_metanodes_alive{job="masters", instance="b"}', values: '0+0x10'}
    alert_rule_test:
      - {alertname: FusefsMetanodeSilent, eval_time: 4m, exp_alerts: []}
      - alertname: FusefsMetanodeSilent
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: masters}
            exp_annotations:
              summary: The masters miss 1 of their metanodes.
              runbook: docs/troubleshooting.md#fusefsmetanodesilent

  - name: a disk that takes 0.2 s for a sync, beside one that takes 17 ms
    interval: 1m
    input_series:
      - {series: 'fusefs_log_sync_seconds_sum{job="metanodes", instance="a"}', values: '0+12x20'}
      - {series: 'fusefs_log_sync_seconds_count{job="metanodes", instance="a"}', values: '0+60x20'}
      - {series: 'fusefs_log_sync_seconds_sum{job="metanodes", instance="b"}', values: '0+1x20'}
      - {series: 'fusefs_log_sync_seconds_count{job="metanodes", instance="b"}', values: '0+60x20'}
    alert_rule_test:
      - alertname: FusefsSlowSync
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: metanodes, instance: a}
            exp_annotations:
              summary: Metanode a needs more than 0.1 s to sync its log.
              runbook: docs/troubleshooting.md#fusefsslowsync

  - name: a disk without room for the next checkpoints, and a metanode without a limit of its memory
    interval: 1m
    input_series:
      - {series: 'fusefs_disk_free_bytes{job="metanodes", instance="a"}', values: '500+0x20'}
      - {series: 'fusefs_disk_needed_bytes{job="metanodes", instance="a"}', values: '200+0x20'}
      - {series: 'fusefs_disk_free_bytes{job="metanodes", instance="b"}', values: '900+0x20'}
      - {series: 'fusefs_disk_needed_bytes{job="metanodes", instance="b"}', values: '200+0x20'}
      - {series: 'fusefs_disk_used_bytes{job="metanodes", instance="b"}', values: '1600+0x20'}
      - {series: 'fusefs_disk_free_bytes{job="metanodes", instance="c"}', values: '900+0x20'}
      - {series: 'fusefs_disk_needed_bytes{job="metanodes", instance="c"}', values: '200+0x20'}
      - {series: 'fusefs_disk_used_bytes{job="metanodes", instance="c"}', values: '1700+0x20'}
      - {series: 'fusefs_memory_used_bytes{job="metanodes", instance="a"}', values: '800+0x20'}
      - {series: 'fusefs_memory_limit_bytes{job="metanodes", instance="a"}', values: '0+0x20'}
      - {series: 'fusefs_memory_used_bytes{job="metanodes", instance="b"}', values: '800+0x20'}
      - {series: 'fusefs_memory_limit_bytes{job="metanodes", instance="b"}', values: '1000+0x20'}
    alert_rule_test:
      - alertname: FusefsDiskNearlyFull
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: metanodes, instance: a}
            exp_annotations:
              summary: The disk of server a is nearly full.
              runbook: docs/troubleshooting.md#fusefsdisknearlyfull
          - exp_labels: {severity: warning, job: metanodes, instance: c}
            exp_annotations:
              summary: The disk of server c is nearly full.
              runbook: docs/troubleshooting.md#fusefsdisknearlyfull
      - alertname: FusefsMemoryNearlyFull
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: metanodes, instance: b}
            exp_annotations:
              summary: The memory of metanode b is nearly full.
              runbook: docs/troubleshooting.md#fusefsmemorynearlyfull

  - name: one of three replicas applies nothing any more
    interval: 1m
    input_series:
      - {series: 'fusefs_replica_applied{job="metanodes", instance="a", volume="1", partition="4"}', values: '0+1000x40'}
      - {series: 'fusefs_replica_applied{job="metanodes", instance="b", volume="1", partition="4"}', values: '0+999x40'}
      - {series: 'fusefs_replica_applied{job="metanodes", instance="c", volume="1", partition="4"}', values: '0+0x40'}
    alert_rule_test:
      - {alertname: FusefsApplyLag, eval_time: 20m, exp_alerts: []}
      - alertname: FusefsApplyLag
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: metanodes, instance: c, volume: "1", partition: "4"}
            exp_annotations:
              summary: A replica of partition 4 on c is far behind the others.
              runbook: docs/troubleshooting.md#fusefsapplylag

  - name: applications that wait for a moment, and later for longer
    interval: 15s
    input_series:
      - {series: 'fusefs_client_problems{job="masters", instance="a", key="waits"}', values: '0 1 0 0 1+0x20'}
    alert_rule_test:
      - {alertname: FusefsMountWaits, eval_time: 1m, exp_alerts: []}
      - alertname: FusefsMountWaits
        eval_time: 90s
        exp_alerts:
          - exp_labels: {severity: critical, job: masters}
            exp_annotations:
              summary: Applications wait for metadata.
              runbook: docs/troubleshooting.md#fusefsmountwaits

  - name: the first journal that a node plugin puts aside
    interval: 1m
    input_series:
      - series: 'fusefs_mount_events_total{job="nodes", instance="a", reason="VolumeParked"}'
        values: '0+0x10 1+0x30'
    alert_rule_test:
      - {alertname: FusefsJournalLeft, eval_time: 10m, exp_alerts: []}
      - alertname: FusefsJournalLeft
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: nodes, instance: a, reason: VolumeParked}
            exp_annotations:
              summary: What applications wrote on the machine of a is in its journal and in no volume.
              runbook: docs/troubleshooting.md#fusefsjournalleft

  - name: a full volume, one without inodes, and one without limits
    interval: 1m
    input_series:
      - {series: 'fusefs_volume_used_bytes{job="masters", volume="full"}', values: '95+0x20'}
      - {series: 'fusefs_volume_capacity_bytes{job="masters", volume="full"}', values: '100+0x20'}
      - {series: 'fusefs_volume_used_bytes{job="masters", volume="free"}', values: '95+0x20'}
      - {series: 'fusefs_volume_capacity_bytes{job="masters", volume="free"}', values: '0+0x20'}
      - {series: 'fusefs_volume_inodes{job="masters", volume="small"}', values: '99+0x20'}
      - {series: 'fusefs_volume_inodes_max{job="masters", volume="small"}', values: '100+0x20'}
    alert_rule_test:
      - alertname: FusefsVolumeNearlyFull
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: masters, volume: full}
            exp_annotations:
              summary: Volume full is nearly full.
              runbook: docs/troubleshooting.md#fusefsvolumenearlyfull
          - exp_labels: {severity: warning, job: masters, volume: small}
            exp_annotations:
              summary: Volume small is nearly full.
              runbook: docs/troubleshooting.md#fusefsvolumenearlyfull

  - name: a cloud that gives no newer keys, and one that failed to do so once
    interval: 1m
    input_series:
      - {series: 'fusefs_store_keys_left_seconds{job="masters", instance="a"}', values: '1800-60x20'}
      - {series: 'fusefs_store_keys_left_seconds{job="once", instance="b"}', values: '600-60x2 stale'}
    alert_rule_test:
      - {alertname: FusefsCredentialsEnd, eval_time: 2m30s, exp_alerts: []}
      - {alertname: FusefsCredentialsEnd, eval_time: 10m, exp_alerts: []}
      - alertname: FusefsCredentialsEnd
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: critical, job: masters}
            exp_annotations:
              summary: The keys of the object stores end soon, and the cloud gives no newer ones.
              runbook: docs/troubleshooting.md#fusefscredentialsend

  - name: a volume whose backups fail, and one that is backed up once an hour
    interval: 1m
    input_series:
      - {series: 'fusefs_backup_unsaved_seconds{job="masters", instance="a", volume="stuck"}', values: '0+60x20'}
      - {series: 'fusefs_backup_interval_seconds{job="masters", instance="a", volume="stuck"}', values: '60x20'}
      - {series: 'fusefs_backup_unsaved_seconds{job="masters", instance="a", volume="hourly"}', values: '0+60x20'}
      - {series: 'fusefs_backup_interval_seconds{job="masters", instance="a", volume="hourly"}', values: '3600x20'}
    alert_rule_test:
      - {alertname: FusefsBackupLate, eval_time: 4m, exp_alerts: []}
      - alertname: FusefsBackupLate
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: masters, volume: stuck}
            exp_annotations:
              summary: Volume stuck has changes that no backup has saved.
              runbook: docs/troubleshooting.md#fusefsbackuplate

  - name: a job that fails for a while, and one that panics once
    interval: 1m
    input_series:
      - {series: 'fusefs_job_failing{job="masters", instance="a", name="backup"}', values: '0 0 1 1 0x10'}
      - {series: 'fusefs_job_panics_total{job="masters", instance="a", name="sweep"}', values: '0x5 1x10'}
    alert_rule_test:
      - {alertname: FusefsJobFailing, eval_time: 1m, exp_alerts: []}
      - alertname: FusefsJobFailing
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, job: masters, instance: a, name: backup}
            exp_annotations:
              summary: Background job backup of server a keeps failing or has panicked.
              runbook: docs/troubleshooting.md#fusefsjobfailing
      - alertname: FusefsJobFailing
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: masters, instance: a, name: sweep}
            exp_annotations:
              summary: Background job sweep of server a keeps failing or has panicked.
              runbook: docs/troubleshooting.md#fusefsjobfailing
