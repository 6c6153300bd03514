# scripts/render-manifests, values: everything.values.yaml
---
# Fuse pods come before ordinary pods and after every server, and make nobody go. A class cannot be changed: 1000000000 is the
# most that Kubernetes lets anybody but itself use.
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: fusefs-files-fuse
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: fuse
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
value: 1000000000
preemptionPolicy: Never
globalDefault: false
description: Pods that serve fusefs volumes
---
apiVersion: v1
kind: Namespace
metadata:
  name: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: namespace
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
    # The node plugin mounts for other pods, which only privileged pods may do.
    pod-security.kubernetes.io/enforce: privileged
    pod-security.kubernetes.io/audit: privileged
    pod-security.kubernetes.io/warn: privileged
---
# Servers, the driver, fuse pods and the peers of networkPolicy.clients; kubelet's probes are let in by the network plugin.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: fusefs-files-master
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: master
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: files
      app.kubernetes.io/instance: fusefs
      app.kubernetes.io/component: master
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/instance: fusefs
              app.kubernetes.io/part-of: fusefs
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: mounts
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
      ports:
        - {protocol: TCP, port: 7000}
---
# Servers, the driver, fuse pods and the peers of networkPolicy.clients; kubelet's probes are let in by the network plugin.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: fusefs-files-metanode
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: metanode
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: files
      app.kubernetes.io/instance: fusefs
      app.kubernetes.io/component: metanode
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/instance: fusefs
              app.kubernetes.io/part-of: fusefs
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: mounts
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
      ports:
        - {protocol: TCP, port: 7001}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: fusefs-files-csi-controller
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: files
      app.kubernetes.io/instance: fusefs
      app.kubernetes.io/component: csi-controller
  policyTypes: [Ingress]
  ingress:
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
      ports:
        - {protocol: TCP, port: 9810}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: fusefs-files-csi-node
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: files
      app.kubernetes.io/instance: fusefs
      app.kubernetes.io/component: csi-node
  policyTypes: [Ingress]
  ingress:
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
      ports:
        - {protocol: TCP, port: 9810}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: fusefs-files-keeper
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: keeper
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: files
      app.kubernetes.io/instance: fusefs
      app.kubernetes.io/component: keeper
  policyTypes: [Ingress]
---
# Nobody connects to fuse pods; they reach the servers and the object store.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: fusefs-files-fuse
  namespace: mounts
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: fuse
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
spec:
  podSelector: {}
  policyTypes: [Ingress]
---
# Some clusters allow critical priority classes only where a quota names them.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: fusefs-files-critical
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: quota
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
spec:
  hard:
    pods: "100000"
  scopeSelector:
    matchExpressions:
      - {scopeName: PriorityClass, operator: In, values: [system-node-critical, system-cluster-critical]}
---
# Some clusters allow critical priority classes only where a quota names them.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: fusefs-files-critical
  namespace: mounts
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: quota
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
spec:
  hard:
    pods: "100000"
  scopeSelector:
    matchExpressions:
      - {scopeName: PriorityClass, operator: In, values: [system-node-critical, system-cluster-critical, fusefs-files-fuse]}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: fusefs-files-csi-controller
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: files
      app.kubernetes.io/instance: fusefs
      app.kubernetes.io/component: csi-controller
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: fusefs-files-master
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: master
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: files
      app.kubernetes.io/instance: fusefs
      app.kubernetes.io/component: master
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: fusefs-files-metanode
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: metanode
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: files
      app.kubernetes.io/instance: fusefs
      app.kubernetes.io/component: metanode
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: fusefs-files-server
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: server
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: fusefs-files-master
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: master
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
  annotations:
    eks.amazonaws.com/role-arn: arn:aws:iam::123456789012:role/fusefs
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: fusefs-files-csi-controller
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: fusefs-files-csi-node
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
automountServiceAccountToken: false
---
apiVersion: v1
kind: Secret
metadata:
  name: fusefs-files-metrics
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: metrics
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
type: Opaque
stringData:
  token: "not-a-secret-not-a-secret"
---
# The master writes the CA of the cluster token here, as ca.crt.
apiVersion: v1
kind: ConfigMap
metadata:
  name: fusefs-files-ca
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: tls
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
---
apiVersion: v1
data:
  release: 'fusefs'
kind: ConfigMap
metadata:
  name: extra
  namespace: 'fusefs'
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: fusefs-files-dashboard
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: monitoring
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
    grafana_dashboard: "1"
data:
  fusefs.json: |-
    {
      "uid": "fusefs",
      "title": "fusefs",
      "tags": ["fusefs"],
      "schemaVersion": 39,
      "editable": true,
      "refresh": "30s",
      "time": {"from": "now-6h", "to": "now"},
      "templating": {"list": [{"name": "datasource", "type": "datasource", "query": "prometheus", "label": "Prometheus"}]},
      "panels": [
        {"id": 1, "type": "stat", "title": "Partitions with blocked I/O", "gridPos": {"h": 4, "w": 4, "x": 0, "y": 0},
         "datasource": {"type": "prometheus", "uid": "${datasource}"},
         "fieldConfig": {"defaults": {"unit": "short", "thresholds": {"mode": "absolute", "steps": [
           {"color": "green", "value": null},
           {"color": "red", "value": 1}
         ]}}, "overrides": []},
         "targets": [
           {"refId": "A", "expr": "max(fusefs_partitions_stopped)", "legendFormat": ""}
         ]},
        {"id": 2, "type": "stat", "title": "Partitions with a replica that is not up", "gridPos": {"h": 4, "w": 4, "x": 4, "y": 0},
         "datasource": {"type": "prometheus", "uid": "${datasource}"},
         "fieldConfig": {"defaults": {"unit": "short", "thresholds": {"mode": "absolute", "steps": [
           {"color": "green", "value": null},
           {"color": "red", "value": 1}
         ]}}, "overrides": []},
         "targets": [
           {"refId": "A", "expr": "max(fusefs_partitions_degraded)", "legendFormat": ""}
         ]},
        {"id": 3, "type": "stat", "title": "Replicas that are being moved", "gridPos": {"h": 4, "w": 4, "x": 8, "y": 0},
         "datasource": {"type": "prometheus", "uid": "${datasource}"},
         "fieldConfig": {"defaults": {"unit": "short"}, "overrides": []},
         "targets": [
           {"refId": "A", "expr": "max(fusefs_moves)", "legendFormat": ""}
         ]},
        {"id": 4, "type": "stat", "title": "Metanodes alive", "gridPos": {"h": 4, "w": 4, "x": 12, "y": 0},
         "datasource": {"type": "prometheus", "uid": "${datasource}"},
         "fieldConfig": {"defaults": {"unit": "short"}, "overrides": []},
         "targets": [
           {"refId": "A", "expr": "max(fusefs_metanodes_alive)", "legendFormat": ""}
         ]},
        {"id": 5, "type": "stat", "title": "Faults of servers", "gridPos": {"h": 4, "w": 4, "x": 16, "y": 0},
         "datasource": {"type": "prometheus", "uid": "${datasource}"},
         "fieldConfig": {"defaults": {"unit": "short", "thresholds": {"mode": "absolute", "steps": [
           {"color": "green", "value": null},
           {"color": "red", "value": 1}
         ]}}, "overrides": []},
         "targets": [
           {"refId": "A", "expr": "sum(fusefs_problems) or vector(0)", "legendFormat": ""}
         ]},
        {"id": 6, "type": "stat", "title": "Faults of clients", "gridPos": {"h": 4, "w": 4, "x": 20, "y": 0},
         "datasource": {"type": "prometheus", "uid": "${datasource}"},
         "fieldConfig": {"defaults": {"unit": "short", "thresholds": {"mode": "absolute", "steps": [
           {"color": "green", "value": null},
           {"color": "red", "value": 1}
         ]}}, "overrides": []},
         "targets": [
           {"refId": "A", "expr": "sum(fusefs_client_problems) or vector(0)", "legendFormat": ""}
         ]},
        {"id": 7, "type": "timeseries", "title": "Operations of applications", "gridPos": {"h": 7, "w": 8, "x": 0, "y": 4},
         "datasource": {"type": "prometheus", "uid": "${datasource}"},
         "fieldConfig": {"defaults": {"unit": "ops"}, "overrides": []},
         "targets": [
           {"refId": "A", "legendFormat": "{{operation}}",
            "expr": "sum by (operation) (rate(fusefs_mount_operation_seconds_count[$__rate_interval]))"}
         ]},
        {"id": 8, "type": "timeseries", "title": "99 of 100 operations take at most", "gridPos": {"h": 7, "w": 8, "x": 8, "y": 4},
         "datasource": {"type": "prometheus", "uid": "${datasource}"},
         "fieldConfig": {"defaults": {"unit": "s"}, "overrides": []},
         "targets": [
           {"refId": "A", "legendFormat": "{{operation}}",
            "expr": "histogram_quantile(0.99, sum by (le, operation) (rate(fusefs_mount_operation_seconds_bucket[$__rate_interval])))"}
         ]},
        {"id": 9, "type": "timeseries", "title": "Longer than 1 s, and new clients", "gridPos": {"h": 7, "w": 8, "x": 16, "y": 4},
         "datasource": {"type": "prometheus", "uid": "${datasource}"},
         "fieldConfig": {"defaults": {"unit": "short"}, "overrides": []},
         "targets": [
           {"refId": "A", "legendFormat": "pauses {{volume}}",
            "expr": "sum by (volume) (increase(fusefs_mount_pauses_total[$__rate_interval]))"},
           {"refId": "B", "legendFormat": "takeovers {{volume}}",
            "expr": "sum by (volume) (increase(fusefs_mount_takeovers_total[$__rate_interval]))"}
         ]},
        {"id": 10, "type": "timeseries", "title": "Object store: 99 of 100 requests take at most", "gridPos": {"h": 7, "w": 8, "x": 0, "y": 11},
         "datasource": {"type": "prometheus", "uid": "${datasource}"},
         "fieldConfig": {"defaults": {"unit": "s"}, "overrides": []},
         "targets": [
           {"refId": "A", "legendFormat": "{{request}}",
            "expr": "histogram_quantile(0.99, sum by (le, request) (rate(fusefs_mount_store_seconds_bucket[$__rate_interval])))"}
         ]},
        {"id": 11, "type": "timeseries", "title": "Object store: failures", "gridPos": {"h": 7, "w": 8, "x": 8, "y": 11},
         "datasource": {"type": "prometheus", "uid": "${datasource}"},
         "fieldConfig": {"defaults": {"unit": "ops"}, "overrides": []},
         "targets": [
           {"refId": "A", "legendFormat": "reads and writes",
            "expr": "sum(rate(fusefs_mount_store_failures_total[$__rate_interval]))"},
           {"refId": "B", "expr": "sum(rate(fusefs_objects_kept_total[$__rate_interval]))", "legendFormat": "deletions"}
         ]},
        {"id": 12, "type": "timeseries", "title": "Objects: bytes", "gridPos": {"h": 7, "w": 8, "x": 16, "y": 11},
         "datasource": {"type": "prometheus", "uid": "${datasource}"},
         "fieldConfig": {"defaults": {"unit": "bytes"}, "overrides": []},
         "targets": [
           {"refId": "A", "expr": "sum(fusefs_volume_object_bytes)", "legendFormat": "in the store"},
           {"refId": "B", "expr": "sum(fusefs_volume_object_bytes_live)", "legendFormat": "that files use"}
         ]},
        {"id": 13, "type": "timeseries", "title": "Volumes: part of the capacity", "gridPos": {"h": 7, "w": 8, "x": 0, "y": 18},
         "datasource": {"type": "prometheus", "uid": "${datasource}"},
         "fieldConfig": {"defaults": {"unit": "percentunit"}, "overrides": []},
         "targets": [
           {"refId": "A", "expr": "fusefs_volume_used_bytes / (fusefs_volume_capacity_bytes > 0)", "legendFormat": "{{volume}}"}
         ]},
        {"id": 14, "type": "timeseries", "title": "Garbage", "gridPos": {"h": 7, "w": 8, "x": 8, "y": 18},
         "datasource": {"type": "prometheus", "uid": "${datasource}"},
         "fieldConfig": {"defaults": {"unit": "ops"}, "overrides": []},
         "targets": [
           {"refId": "A", "expr": "sum(rate(fusefs_objects_deleted_total[$__rate_interval]))", "legendFormat": "deleted objects"},
           {"refId": "B", "expr": "sum(fusefs_sweeps_pending)", "legendFormat": "sessions to sweep"}
         ]},
        {"id": 15, "type": "timeseries", "title": "Moves: bytes left", "gridPos": {"h": 7, "w": 8, "x": 16, "y": 18},
         "datasource": {"type": "prometheus", "uid": "${datasource}"},
         "fieldConfig": {"defaults": {"unit": "bytes"}, "overrides": []},
         "targets": [
           {"refId": "A", "expr": "max(fusefs_moves_bytes_left)", "legendFormat": "bytes"}
         ]},
        {"id": 16, "type": "timeseries", "title": "Log: 99 of 100 syncs take at most", "gridPos": {"h": 7, "w": 8, "x": 0, "y": 25},
         "datasource": {"type": "prometheus", "uid": "${datasource}"},
         "fieldConfig": {"defaults": {"unit": "s"}, "overrides": []},
         "targets": [
           {"refId": "A", "legendFormat": "{{instance}}",
            "expr": "histogram_quantile(0.99, sum by (le, instance) (rate(fusefs_log_sync_seconds_bucket[$__rate_interval])))"}
         ]},
        {"id": 17, "type": "timeseries", "title": "Log: bytes written", "gridPos": {"h": 7, "w": 8, "x": 8, "y": 25},
         "datasource": {"type": "prometheus", "uid": "${datasource}"},
         "fieldConfig": {"defaults": {"unit": "Bps"}, "overrides": []},
         "targets": [
           {"refId": "A", "expr": "rate(fusefs_log_bytes_total[$__rate_interval])", "legendFormat": "{{instance}}"}
         ]},
        {"id": 18, "type": "timeseries", "title": "Raft: commands and entries", "gridPos": {"h": 7, "w": 8, "x": 16, "y": 25},
         "datasource": {"type": "prometheus", "uid": "${datasource}"},
         "fieldConfig": {"defaults": {"unit": "ops"}, "overrides": []},
         "targets": [
           {"refId": "A", "expr": "sum(rate(fusefs_proposals_total[$__rate_interval]))", "legendFormat": "commands"},
           {"refId": "B", "expr": "sum(rate(fusefs_raft_entries_total[$__rate_interval]))", "legendFormat": "entries"}
         ]},
        {"id": 19, "type": "timeseries", "title": "Raft: entries behind the first replica", "gridPos": {"h": 7, "w": 8, "x": 0, "y": 32},
         "datasource": {"type": "prometheus", "uid": "${datasource}"},
         "fieldConfig": {"defaults": {"unit": "short"}, "overrides": []},
         "targets": [
           {"refId": "A", "legendFormat": "{{partition}} on {{instance}}",
            "expr": "max by (volume, partition) (fusefs_replica_applied) - on (volume, partition) group_right () fusefs_replica_applied"}
         ]},
        {"id": 20, "type": "timeseries", "title": "Raft: elections", "gridPos": {"h": 7, "w": 8, "x": 8, "y": 32},
         "datasource": {"type": "prometheus", "uid": "${datasource}"},
         "fieldConfig": {"defaults": {"unit": "short"}, "overrides": []},
         "targets": [
           {"refId": "A", "legendFormat": "partition {{partition}}",
            "expr": "max by (volume, partition) (changes(fusefs_replica_term[$__rate_interval]))"}
         ]},
        {"id": 21, "type": "timeseries", "title": "Time in applying and checkpoints", "gridPos": {"h": 7, "w": 8, "x": 16, "y": 32},
         "datasource": {"type": "prometheus", "uid": "${datasource}"},
         "fieldConfig": {"defaults": {"unit": "percentunit"}, "overrides": []},
         "targets": [
           {"refId": "A", "legendFormat": "apply {{instance}}",
            "expr": "sum by (instance) (rate(fusefs_raft_apply_seconds_total[$__rate_interval]))"},
           {"refId": "B", "legendFormat": "checkpoints {{instance}}",
            "expr": "sum by (instance) (rate(fusefs_raft_checkpoint_seconds_total[$__rate_interval]))"}
         ]},
        {"id": 22, "type": "timeseries", "title": "Metanodes: part of the memory", "gridPos": {"h": 7, "w": 8, "x": 0, "y": 39},
         "datasource": {"type": "prometheus", "uid": "${datasource}"},
         "fieldConfig": {"defaults": {"unit": "percentunit"}, "overrides": []},
         "targets": [
           {"refId": "A", "expr": "fusefs_memory_used_bytes / (fusefs_memory_limit_bytes > 0)", "legendFormat": "{{instance}}"}
         ]},
        {"id": 23, "type": "timeseries", "title": "Servers: free disk", "gridPos": {"h": 7, "w": 8, "x": 8, "y": 39},
         "datasource": {"type": "prometheus", "uid": "${datasource}"},
         "fieldConfig": {"defaults": {"unit": "bytes"}, "overrides": []},
         "targets": [
           {"refId": "A", "expr": "fusefs_disk_free_bytes", "legendFormat": "{{instance}}"}
         ]},
        {"id": 24, "type": "timeseries", "title": "Masters: calls", "gridPos": {"h": 7, "w": 8, "x": 16, "y": 39},
         "datasource": {"type": "prometheus", "uid": "${datasource}"},
         "fieldConfig": {"defaults": {"unit": "ops"}, "overrides": []},
         "targets": [
           {"refId": "A", "legendFormat": "{{error}}",
            "expr": "sum by (error) (rate(fusefs_master_calls_total[$__rate_interval]))"}
         ]}
      ]
    }
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: fast
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
provisioner: csi.fusefs.io
reclaimPolicy: Delete
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: false
parameters:
  diskCache: "100Gi"
  inodes: "1000000"
  memory: "4Gi"
  minReplicas: "2"
  mode: "0770"
  owner: "1000:1000"
  partitions: "8"
  replicas: "3"
  store: "aws"
mountOptions:
  - cache_mib=1024
  - noexec
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: kept
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
  annotations:
    example.com/for: people
provisioner: csi.fusefs.io
reclaimPolicy: Retain
volumeBindingMode: Immediate
allowVolumeExpansion: true
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: fusefs-single-node
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
provisioner: csi.fusefs.io
reclaimPolicy: Delete
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: false
parameters:
  close: "journal"
  diskCache: "100Gi"
  inodes: "1000000"
  localLocks: "true"
  memory: "4Gi"
  minReplicas: "2"
  mode: "0770"
  owner: "1000:1000"
  partitions: "8"
  replicas: "3"
  store: "aws"
mountOptions:
  - cache_mib=1024
  - noexec
---
# Masters ask the API server from which node the ServiceAccount token of a node plugin is.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: fusefs-files-master
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: master
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
rules:
  - {apiGroups: [authentication.k8s.io], resources: [tokenreviews], verbs: [create]}
---
# What provisioner, attacher and resizer need, and the driver for events and conditions of claims. No secrets.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: fusefs-files-csi-controller
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
rules:
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, update, patch]}
  - {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch]}
  - {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
  # Its uid tells this cluster's volumes from those of others that use the same masters.
  - {apiGroups: [""], resources: [namespaces], resourceNames: [kube-system], verbs: [get]}
  - {apiGroups: [""], resources: [events], verbs: [list, watch, create, update, patch]}
  - {apiGroups: [storage.k8s.io], resources: [storageclasses, csinodes, volumeattributesclasses], verbs: [get, list, watch]}
  - {apiGroups: [storage.k8s.io], resources: [volumeattachments], verbs: [get, list, watch, patch]}
  - {apiGroups: [storage.k8s.io], resources: [volumeattachments/status], verbs: [patch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots, volumesnapshotclasses], verbs: [get, list, watch]}
  # The provisioner holds a finalizer on the snapshot that it restores.
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots], verbs: [update]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents], verbs: [get, list, watch, update, patch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents/status], verbs: [update, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: fusefs-files-csi-node
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
rules:
  - {apiGroups: [storage.k8s.io], resources: [volumeattachments], verbs: [get, list, watch]}
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list]}
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
  - {apiGroups: [""], resources: [events], verbs: [create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: fusefs-files-master
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: master
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: fusefs-files-master}
subjects:
  - {kind: ServiceAccount, name: fusefs-files-master, namespace: fusefs}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: fusefs-files-csi-controller
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: fusefs-files-csi-controller}
subjects:
  - {kind: ServiceAccount, name: fusefs-files-csi-controller, namespace: fusefs}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: fusefs-files-csi-node
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: fusefs-files-csi-node}
subjects:
  - {kind: ServiceAccount, name: fusefs-files-csi-node, namespace: fusefs}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: fusefs-files-ca
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: tls
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [fusefs-files-ca], verbs: [get, update]}
---
# Leader election of the sidecars, and what the driver has to know of its node plugins.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: fusefs-files-csi-controller
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [csi-fusefs-io, external-attacher-leader-csi-fusefs-io, external-resizer-csi-fusefs-io]
    verbs: [get, update, patch]
  - {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [external-snapshotter-leader-csi-fusefs-io], verbs: [get, update, patch]}
  # Fuse pods get a new image after the node plugins.
  - {apiGroups: [apps], resources: [daemonsets], resourceNames: [fusefs-files-csi-node], verbs: [get]}
  - {apiGroups: [storage.k8s.io], resources: [csistoragecapacities], verbs: [get, list, watch, create, update, patch, delete]}
  - {apiGroups: [""], resources: [pods], verbs: [get]}
  - {apiGroups: [apps], resources: [replicasets], verbs: [get]}
---
# The controller makes and removes fuse pods, and sees no other pods.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: fusefs-files-csi-controller
  namespace: mounts
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
rules:
  - {apiGroups: [""], resources: [pods], verbs: [get, list, watch, create, patch, delete]}
  # One controller at a time does so.
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [fusefs-controller], verbs: [get, watch, update, patch]}
---
# The node plugin looks for the fuse pods of its node; it can neither make nor change them.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: fusefs-files-csi-node
  namespace: mounts
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
rules:
  - {apiGroups: [""], resources: [pods], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: fusefs-files-ca
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: tls
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: fusefs-files-ca}
subjects:
  - {kind: ServiceAccount, name: fusefs-files-master, namespace: fusefs}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: fusefs-files-csi-controller
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: fusefs-files-csi-controller}
subjects:
  - {kind: ServiceAccount, name: fusefs-files-csi-controller, namespace: fusefs}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: fusefs-files-csi-controller
  namespace: mounts
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: fusefs-files-csi-controller}
subjects:
  - {kind: ServiceAccount, name: fusefs-files-csi-controller, namespace: fusefs}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: fusefs-files-csi-node
  namespace: mounts
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: fusefs-files-csi-node}
subjects:
  - {kind: ServiceAccount, name: fusefs-files-csi-node, namespace: fusefs}
---
apiVersion: v1
kind: Service
metadata:
  name: fusefs-files-master
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: master
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
spec:
  clusterIP: None
  # Masters elect a leader, and metanodes recover, before they are ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: master
  ports:
    - {name: grpc, port: 7000, targetPort: grpc, protocol: TCP}
---
apiVersion: v1
kind: Service
metadata:
  name: fusefs-files-metanode
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: metanode
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
spec:
  clusterIP: None
  # Masters elect a leader, and metanodes recover, before they are ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: metanode
  ports:
    - {name: grpc, port: 7001, targetPort: grpc, protocol: TCP}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: fusefs-files-csi-node
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
spec:
  updateStrategy:
    rollingUpdate:
      maxUnavailable: 1
    type: RollingUpdate
  selector:
    matchLabels:
      app.kubernetes.io/name: files
      app.kubernetes.io/instance: fusefs
      app.kubernetes.io/component: csi-node
  template:
    metadata:
      labels:
        app.kubernetes.io/name: files
        app.kubernetes.io/instance: fusefs
        app.kubernetes.io/component: csi-node
        app.kubernetes.io/part-of: fusefs
        team: storage
      annotations:
        kubectl.kubernetes.io/default-container: driver
        cluster-autoscaler.kubernetes.io/enable-ds-eviction: "false"
        example.com/scrape: "false"
    spec:
      serviceAccountName: fusefs-files-csi-node
      automountServiceAccountToken: false
      enableServiceLinks: false
      # FUSE requests carry the process ids of the mounter's namespace; without the node's they would all be 0.
      hostPID: true
      terminationGracePeriodSeconds: 30
      imagePullSecrets:
        - name: registry
      priorityClassName: system-cluster-critical
      nodeSelector:
        kubernetes.io/os: linux
      tolerations:
        - operator: Exists
      # The driver's socket and kubelet's directories are root's.
      securityContext:
        runAsUser: 0
        runAsGroup: 0
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: driver
          image: "ghcr.io/fusefs/fusefs@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"
          imagePullPolicy: IfNotPresent
          args:
            - csi
            - --mode=node
            - --endpoint=unix:///csi/csi.sock
            - --state-dir=/var/lib/fusefs-csi
            - --unstage-timeout=90
            - --max-volumes=500
            - --topology=topology.kubernetes.io/region=r,topology.kubernetes.io/zone=a
            - --runtime=pod
            - --kubelet-dir=/var/lib/kubelet
            - --fuse-namespace=mounts
            - --fuse-memory-request=32Mi
            - --host-user=65532:65532
            - --node-cache=200Gi
            - --node-cache-dir=/node-cache
            - --keeper-socket=/var/lib/fusefs-csi/keeper/keeper.sock
            - --metrics-port=9810
          env:
            - {name: FUSEFS_LOG, value: "debug"}
            - {name: FUSEFS_MASTER, value: "fusefs-files-master-0.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-1.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-2.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-3.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-4.fusefs-files-master.fusefs.svc.k8s.example.com:7000"}
            - {name: FUSEFS_TOKEN_FILE, value: /etc/fusefs/token/token}
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          ports:
            - {name: healthz, containerPort: 9808, protocol: TCP}
            - {name: metrics, containerPort: 9810, protocol: TCP}
          # Patient: a driver that is only slow on a busy node gets no faster by a restart.
          livenessProbe:
            httpGet: {path: /healthz, port: healthz}
            initialDelaySeconds: 10
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 50m
              memory: 64Mi
          securityContext:
            # Mounts that the node and other pods are to see need it.
            privileged: true
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: csi, mountPath: /csi}
            - {name: kubelet, mountPath: /var/lib/kubelet, mountPropagation: Bidirectional}
            - {name: state, mountPath: /var/lib/fusefs-csi}
            - {name: cache, mountPath: /node-cache}
            - {name: run, mountPath: /run/fusefs}
            - {name: tmp, mountPath: /tmp}
            - {name: token, mountPath: /etc/fusefs/token, readOnly: true}
            - {name: api, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
        - name: registrar
          image: "registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.17.0"
          imagePullPolicy: IfNotPresent
          args:
            - --csi-address=/csi/csi.sock
            - --v=2
            - "--kubelet-registration-path=/var/lib/kubelet/plugins/csi.fusefs.io/csi.sock"
            - "--http-endpoint=:9809"
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 10m
              memory: 32Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          ports:
            - {name: registrar, containerPort: 9809, protocol: TCP}
          livenessProbe:
            httpGet: {path: /healthz, port: registrar}
            initialDelaySeconds: 10
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 5
          volumeMounts:
            - {name: csi, mountPath: /csi}
            - {name: registration, mountPath: /registration}
        - name: livenessprobe
          image: "registry.k8s.io/sig-storage/livenessprobe:v2.19.0"
          imagePullPolicy: IfNotPresent
          args:
            - --csi-address=/csi/csi.sock
            - --v=2
            - "--health-port=9808"
            - "--probe-timeout=9s"
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 10m
              memory: 32Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: csi, mountPath: /csi}
      volumes:
        - name: csi
          hostPath: {path: /var/lib/kubelet/plugins/csi.fusefs.io, type: DirectoryOrCreate}
        - name: registration
          hostPath: {path: /var/lib/kubelet/plugins_registry, type: DirectoryOrCreate}
        - name: kubelet
          hostPath: {path: /var/lib/kubelet, type: Directory}
        - name: state
          hostPath: {path: /var/lib/fusefs-csi, type: DirectoryOrCreate}
        - name: cache
          hostPath: {path: "/mnt/nvme", type: DirectoryOrCreate}
        - name: run
          emptyDir: {medium: Memory, sizeLimit: 8Mi}
        - name: tmp
          emptyDir: {medium: Memory, sizeLimit: 8Mi}
        - name: token
          projected:
            defaultMode: 288 # 0440
            sources:
              - serviceAccountToken: {path: token, audience: csi.fusefs.io, expirationSeconds: 3607}
              # The pod starts when the CA has been published.
              - configMap: {name: fusefs-files-ca, items: [{key: ca.crt, path: ca.crt}]}
        - name: api
          projected:
            defaultMode: 292 # 0444
            sources:
              - serviceAccountToken: {path: token, expirationSeconds: 3607}
              - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
              - downwardAPI: {items: [{path: namespace, fieldRef: {apiVersion: v1, fieldPath: metadata.namespace}}]}
---
# Holds a copy of every mount of the node. It has no rights, and uses the network only to vouch for them while the node plugin is down.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: fusefs-files-keeper
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: keeper
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
spec:
  # Keeper, node plugin and those who serve must never be replaced at the same time.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels:
      app.kubernetes.io/name: files
      app.kubernetes.io/instance: fusefs
      app.kubernetes.io/component: keeper
  template:
    metadata:
      labels:
        app.kubernetes.io/name: files
        app.kubernetes.io/instance: fusefs
        app.kubernetes.io/component: keeper
        app.kubernetes.io/part-of: fusefs
        team: storage
      annotations:
        cluster-autoscaler.kubernetes.io/enable-ds-eviction: "false"
    spec:
      serviceAccountName: fusefs-files-server
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 5
      imagePullSecrets:
        - name: registry
      priorityClassName: system-cluster-critical
      nodeSelector:
        kubernetes.io/os: linux
      tolerations:
        - operator: Exists
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: keeper
          image: "ghcr.io/fusefs/fusefs@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"
          imagePullPolicy: IfNotPresent
          args: [node-keeper, "--socket=/var/lib/fusefs-csi/keeper/keeper.sock"]
          env:
            - {name: FUSEFS_LOG, value: "debug"}
          resources:
            limits:
              memory: 64Mi
            requests:
              cpu: 5m
              memory: 16Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: socket, mountPath: /var/lib/fusefs-csi/keeper}
      volumes:
        # The node plugin gives the directory to the keeper's user.
        - name: socket
          hostPath: {path: /var/lib/fusefs-csi/keeper, type: DirectoryOrCreate}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: fusefs-files-csi-controller
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: files
      app.kubernetes.io/instance: fusefs
      app.kubernetes.io/component: csi-controller
  template:
    metadata:
      labels:
        app.kubernetes.io/name: files
        app.kubernetes.io/instance: fusefs
        app.kubernetes.io/component: csi-controller
        app.kubernetes.io/part-of: fusefs
        team: storage
      annotations:
        kubectl.kubernetes.io/default-container: driver
    spec:
      serviceAccountName: fusefs-files-csi-controller
      automountServiceAccountToken: false
      enableServiceLinks: false
      imagePullSecrets:
        - name: registry
      priorityClassName: system-cluster-critical
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: files
                    app.kubernetes.io/instance: fusefs
                    app.kubernetes.io/component: csi-controller
            - weight: 50
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: files
                    app.kubernetes.io/instance: fusefs
                    app.kubernetes.io/component: csi-controller
      # One user for all: the socket lets only its owner connect.
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: driver
          image: "ghcr.io/fusefs/fusefs@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"
          imagePullPolicy: IfNotPresent
          args:
            - csi
            - --mode=controller
            - --endpoint=unix:///csi/csi.sock
            - --capacity-pool=100TiB
            - --metrics-port=9810
            - --runtime=pod
            - --fuse-namespace=mounts
            - --fuse-image=ghcr.io/fusefs/fusefs@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
            - --fuse-image-pull-policy=IfNotPresent
            - --fuse-generation=7
            - --node-plugins=fusefs/fusefs-files-csi-node
            - --fuse-priority-class=fusefs-files-fuse
            - --fuse-memory=2Gi
            - --fuse-memory-request=32Mi
            - --fuse-disk-cache=10Gi
            - --fuse-cpu-request=100m
            - "--fuse-env=HTTPS_PROXY=http://me:a$$(b)@proxy:3128"
            - "--fuse-env=NO_PROXY=a.example.com,b.example.com"
            - --fuse-image-pull-secrets=registry
            - --forgotten-after=72
            - --remove-forgotten
            - "--group-socket"
          env:
            - {name: FUSEFS_LOG, value: "debug"}
            - {name: FUSEFS_MASTER, value: "fusefs-files-master-0.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-1.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-2.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-3.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-4.fusefs-files-master.fusefs.svc.k8s.example.com:7000"}
            - {name: FUSEFS_TOKEN_FILE, value: /etc/fusefs/token/token}
          ports:
            - {name: healthz, containerPort: 9808, protocol: TCP}
            - {name: metrics, containerPort: 9810, protocol: TCP}
          # Patient: a driver that is only slow on a busy node gets no faster by a restart.
          livenessProbe:
            httpGet: {path: /healthz, port: healthz}
            initialDelaySeconds: 10
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 10m
              memory: 64Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: csi, mountPath: /csi}
            - {name: token, mountPath: /etc/fusefs/token, readOnly: true}
            - {name: api, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
        - name: provisioner
          image: "registry.k8s.io/sig-storage/csi-provisioner:v6.4.1"
          imagePullPolicy: IfNotPresent
          args:
            - --csi-address=/csi/csi.sock
            - --v=2
            - "--timeout=120s"
            - "--extra-create-metadata"
            - "--worker-threads=16"
            - "--kube-api-qps=20"
            - "--kube-api-burst=40"
            - "--leader-election"
            - "--leader-election-namespace=fusefs"
            - "--enable-capacity"
            - "--capacity-ownerref-level=2"
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 10m
              memory: 32Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          volumeMounts:
            - {name: csi, mountPath: /csi}
            - {name: api, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
        - name: attacher
          image: "registry.k8s.io/sig-storage/csi-attacher:v4.12.0"
          imagePullPolicy: IfNotPresent
          args:
            - --csi-address=/csi/csi.sock
            - --v=2
            - "--timeout=60s"
            - "--kube-api-qps=20"
            - "--kube-api-burst=40"
            - "--leader-election"
            - "--leader-election-namespace=fusefs"
            - "--worker-threads=20"
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 10m
              memory: 32Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: csi, mountPath: /csi}
            - {name: api, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
        # Volumes grow while they are in use, so the resizer need not know which pods use them.
        - name: resizer
          image: "registry.k8s.io/sig-storage/csi-resizer:v2.3.1"
          imagePullPolicy: IfNotPresent
          args:
            - --csi-address=/csi/csi.sock
            - --v=2
            - "--timeout=60s"
            - "--handle-volume-inuse-error=false"
            - "--leader-election"
            - "--leader-election-namespace=fusefs"
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 10m
              memory: 32Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: csi, mountPath: /csi}
            - {name: api, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
        - name: snapshotter
          image: "registry.k8s.io/sig-storage/csi-snapshotter:v8.7.1"
          imagePullPolicy: IfNotPresent
          args:
            - --csi-address=/csi/csi.sock
            - --v=2
            - "--timeout=120s"
            - "--feature-gates=CSIVolumeGroupSnapshot=false"
            - "--leader-election"
            - "--leader-election-namespace=fusefs"
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 10m
              memory: 32Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: csi, mountPath: /csi}
            - {name: api, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
        - name: livenessprobe
          image: "registry.k8s.io/sig-storage/livenessprobe:v2.19.0"
          imagePullPolicy: IfNotPresent
          args:
            - --csi-address=/csi/csi.sock
            - --v=2
            - "--health-port=9808"
            - "--probe-timeout=9s"
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 10m
              memory: 32Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: csi, mountPath: /csi}
      volumes:
        - name: csi
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        - name: token
          secret:
            secretName: cluster-token
            defaultMode: 288 # 0440
            items: [{key: secret, path: token}]
        - name: api
          projected:
            defaultMode: 292 # 0444
            sources:
              - serviceAccountToken: {path: token, expirationSeconds: 3607}
              - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
              - downwardAPI: {items: [{path: namespace, fieldRef: {apiVersion: v1, fieldPath: metadata.namespace}}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: fusefs-files-master
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: master
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
  annotations:
    example.com/owner: storage
spec:
  serviceName: fusefs-files-master
  replicas: 5
  # All at once: a quorum is needed before any is ready. Updates go one by one all the same.
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  minReadySeconds: 5
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels:
      app.kubernetes.io/name: files
      app.kubernetes.io/instance: fusefs
      app.kubernetes.io/component: master
  template:
    metadata:
      labels:
        app.kubernetes.io/name: files
        app.kubernetes.io/instance: fusefs
        app.kubernetes.io/component: master
        app.kubernetes.io/part-of: fusefs
        team: storage
        tier: metadata
      annotations:
        example.com/scrape: "true"
    spec:
      serviceAccountName: fusefs-files-master
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      imagePullSecrets:
        - name: registry
      priorityClassName: system-cluster-critical
      nodeSelector:
        pool: metadata
      tolerations:
        - key: metadata
          operator: Exists
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - key: disk
                operator: In
                values:
                - ssd
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: master
          image: "ghcr.io/fusefs/fusefs@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"
          imagePullPolicy: IfNotPresent
          args: [master]
          env:
            - {name: FUSEFS_LOG, value: "debug"}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: FUSEFS_LISTEN, value: "0.0.0.0:7000"}
            - {name: FUSEFS_DATA_DIR, value: /data}
            - {name: FUSEFS_ADVERTISE, value: "$(POD_NAME).fusefs-files-master.fusefs.svc.k8s.example.com:7000"}
            - {name: FUSEFS_PEERS, value: "fusefs-files-master-0.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-1.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-2.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-3.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-4.fusefs-files-master.fusefs.svc.k8s.example.com:7000"}
            - {name: FUSEFS_JOIN, value: member}
            - {name: FUSEFS_TOKEN_FILE, value: /etc/fusefs/token/token}
            - {name: FUSEFS_CREDENTIALS_DIR, value: /etc/fusefs/credentials}
            - {name: FUSEFS_CA_CONFIG_MAP, value: fusefs-files-ca}
            - {name: FUSEFS_NODE_ACCOUNT, value: "fusefs:fusefs-files-csi-node"}
            - {name: FUSEFS_METRICS_TOKEN_FILE, value: /etc/fusefs/metrics/token}
            - name: FUSEFS_LEASE_MS
              value: "20000"
          ports:
            - {name: grpc, containerPort: 7000, protocol: TCP}
          # Replaying a long log takes its time.
          startupProbe:
            httpGet: {path: /healthz, port: grpc}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /healthz, port: grpc}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: grpc}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 3
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 100m
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: token, mountPath: /etc/fusefs/token, readOnly: true}
            - {name: metrics, mountPath: /etc/fusefs/metrics, readOnly: true}
            - {name: api, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
            - {name: store-other, mountPath: /etc/fusefs/credentials/other, readOnly: true}
      volumes:
        - name: token
          secret:
            secretName: cluster-token
            defaultMode: 288 # 0440
            items: [{key: secret, path: token}]
        - name: metrics
          secret: {secretName: fusefs-files-metrics, defaultMode: 288, items: [{key: token, path: token}]} # 0440
        - name: api
          projected:
            defaultMode: 292 # 0444
            sources:
              - serviceAccountToken: {path: token, expirationSeconds: 3607}
              - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
              - downwardAPI: {items: [{path: namespace, fieldRef: {apiVersion: v1, fieldPath: metadata.namespace}}]}
        - name: store-other
          secret:
            secretName: other
            defaultMode: 288 # 0440
            items:
              - {key: access_key, path: access_key}
              - {key: secret_key, path: secret_key}
              - {key: token, path: session_token}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        labels:
          app.kubernetes.io/name: files
          app.kubernetes.io/instance: fusefs
          app.kubernetes.io/component: master
          app.kubernetes.io/part-of: fusefs
      spec:
        accessModes:
          - ReadWriteOnce
        resources: {requests: {storage: 10Gi}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: fusefs-files-metanode
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: metanode
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
spec:
  serviceName: fusefs-files-metanode
  replicas: 4
  # All at once: a quorum is needed before any is ready. Updates go one by one all the same.
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  minReadySeconds: 5
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels:
      app.kubernetes.io/name: files
      app.kubernetes.io/instance: fusefs
      app.kubernetes.io/component: metanode
  template:
    metadata:
      labels:
        app.kubernetes.io/name: files
        app.kubernetes.io/instance: fusefs
        app.kubernetes.io/component: metanode
        app.kubernetes.io/part-of: fusefs
        team: storage
    spec:
      serviceAccountName: fusefs-files-server
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      imagePullSecrets:
        - name: registry
      priorityClassName: system-node-critical
      topologySpreadConstraints:
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: metanode
          maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: files
                    app.kubernetes.io/instance: fusefs
                    app.kubernetes.io/component: metanode
            - weight: 50
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: files
                    app.kubernetes.io/instance: fusefs
                    app.kubernetes.io/component: metanode
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: metanode
          image: "ghcr.io/fusefs/fusefs@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"
          imagePullPolicy: IfNotPresent
          args: [metanode]
          env:
            - {name: FUSEFS_LOG, value: "debug"}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: FUSEFS_LISTEN, value: "0.0.0.0:7001"}
            - {name: FUSEFS_DATA_DIR, value: /data}
            - {name: FUSEFS_ADVERTISE, value: "$(POD_NAME).fusefs-files-metanode.fusefs.svc.k8s.example.com:7001"}
            - {name: FUSEFS_MASTER, value: "fusefs-files-master-0.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-1.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-2.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-3.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-4.fusefs-files-master.fusefs.svc.k8s.example.com:7000"}
            - {name: FUSEFS_TOKEN_FILE, value: /etc/fusefs/token/token}
            - {name: FUSEFS_HOST, valueFrom: {fieldRef: {fieldPath: "spec.nodeName"}}}
            - {name: FUSEFS_ZONE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
            - {name: FUSEFS_CAPACITY, value: "53687091200"}
            - {name: FUSEFS_MEMORY, valueFrom: {resourceFieldRef: {resource: limits.memory, divisor: "1"}}}
            - {name: FUSEFS_METRICS_TOKEN_FILE, value: /etc/fusefs/metrics/token}
          ports:
            - {name: grpc, containerPort: 7001, protocol: TCP}
          # Replaying a long log takes its time.
          startupProbe:
            httpGet: {path: /healthz, port: grpc}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /healthz, port: grpc}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: grpc}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 3
          resources:
            limits:
              memory: 4Gi
            requests:
              cpu: 250m
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: token, mountPath: /etc/fusefs/token, readOnly: true}
            - {name: metrics, mountPath: /etc/fusefs/metrics, readOnly: true}
      volumes:
        - name: token
          secret:
            secretName: cluster-token
            defaultMode: 288 # 0440
            items: [{key: secret, path: token}]
        - name: metrics
          secret: {secretName: fusefs-files-metrics, defaultMode: 288, items: [{key: token, path: token}]} # 0440
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        labels:
          app.kubernetes.io/name: files
          app.kubernetes.io/instance: fusefs
          app.kubernetes.io/component: metanode
          app.kubernetes.io/part-of: fusefs
      spec:
        accessModes:
          - ReadWriteOnce
        resources: {requests: {storage: 50Gi}}
---
# Takes in the masters that are none yet, one after the other. The first one is: it was there before the others. The name changes with the
# content: a Job cannot be updated.
apiVersion: batch/v1
kind: Job
metadata:
  name: fusefs-files-masters-9dfdaddb
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: masters
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
spec:
  backoffLimit: 30
  template:
    metadata:
      labels:
        app.kubernetes.io/name: files
        app.kubernetes.io/instance: fusefs
        app.kubernetes.io/component: masters
        app.kubernetes.io/part-of: fusefs
        team: storage
    spec:
      serviceAccountName: fusefs-files-server
      automountServiceAccountToken: false
      enableServiceLinks: false
      restartPolicy: OnFailure
      imagePullSecrets:
        - name: registry
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - name: master-1
          image: "ghcr.io/fusefs/fusefs@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"
          imagePullPolicy: IfNotPresent
          args:
            - master
            - add
            - fusefs-files-master-1.fusefs-files-master.fusefs.svc.k8s.example.com:7000
          env:
            - {name: FUSEFS_MASTER, value: "fusefs-files-master-0.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-1.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-2.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-3.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-4.fusefs-files-master.fusefs.svc.k8s.example.com:7000"}
            - {name: FUSEFS_TOKEN_FILE, value: /etc/fusefs/token/token}
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 10m
              memory: 32Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: token, mountPath: /etc/fusefs/token, readOnly: true}
        - name: master-2
          image: "ghcr.io/fusefs/fusefs@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"
          imagePullPolicy: IfNotPresent
          args:
            - master
            - add
            - fusefs-files-master-2.fusefs-files-master.fusefs.svc.k8s.example.com:7000
          env:
            - {name: FUSEFS_MASTER, value: "fusefs-files-master-0.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-1.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-2.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-3.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-4.fusefs-files-master.fusefs.svc.k8s.example.com:7000"}
            - {name: FUSEFS_TOKEN_FILE, value: /etc/fusefs/token/token}
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 10m
              memory: 32Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: token, mountPath: /etc/fusefs/token, readOnly: true}
        - name: master-3
          image: "ghcr.io/fusefs/fusefs@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"
          imagePullPolicy: IfNotPresent
          args:
            - master
            - add
            - fusefs-files-master-3.fusefs-files-master.fusefs.svc.k8s.example.com:7000
          env:
            - {name: FUSEFS_MASTER, value: "fusefs-files-master-0.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-1.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-2.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-3.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-4.fusefs-files-master.fusefs.svc.k8s.example.com:7000"}
            - {name: FUSEFS_TOKEN_FILE, value: /etc/fusefs/token/token}
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 10m
              memory: 32Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: token, mountPath: /etc/fusefs/token, readOnly: true}
      containers:
        - name: master-4
          image: "ghcr.io/fusefs/fusefs@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"
          imagePullPolicy: IfNotPresent
          args:
            - master
            - add
            - fusefs-files-master-4.fusefs-files-master.fusefs.svc.k8s.example.com:7000
          env:
            - {name: FUSEFS_MASTER, value: "fusefs-files-master-0.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-1.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-2.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-3.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-4.fusefs-files-master.fusefs.svc.k8s.example.com:7000"}
            - {name: FUSEFS_TOKEN_FILE, value: /etc/fusefs/token/token}
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 10m
              memory: 32Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: token, mountPath: /etc/fusefs/token, readOnly: true}
      volumes:
        - name: token
          secret:
            secretName: cluster-token
            defaultMode: 288 # 0440
            items: [{key: secret, path: token}]
---
# Adding a store that is there already changes nothing. The name changes with the content: a Job cannot be updated.
apiVersion: batch/v1
kind: Job
metadata:
  name: fusefs-files-store-aws-491da667
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: store
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
spec:
  backoffLimit: 30
  template:
    metadata:
      labels:
        app.kubernetes.io/name: files
        app.kubernetes.io/instance: fusefs
        app.kubernetes.io/component: store
        app.kubernetes.io/part-of: fusefs
        team: storage
    spec:
      serviceAccountName: fusefs-files-server
      automountServiceAccountToken: false
      enableServiceLinks: false
      restartPolicy: OnFailure
      imagePullSecrets:
        - name: registry
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: store
          image: "ghcr.io/fusefs/fusefs@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"
          imagePullPolicy: IfNotPresent
          args:
            - store
            - add
            - aws
            - s3://bucket
            - --region=eu-central-1
            - --virtual-hosted
          env:
            - {name: FUSEFS_MASTER, value: "fusefs-files-master-0.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-1.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-2.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-3.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-4.fusefs-files-master.fusefs.svc.k8s.example.com:7000"}
            - {name: FUSEFS_TOKEN_FILE, value: /etc/fusefs/token/token}
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 10m
              memory: 32Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: token, mountPath: /etc/fusefs/token, readOnly: true}
      volumes:
        - name: token
          secret:
            secretName: cluster-token
            defaultMode: 288 # 0440
            items: [{key: secret, path: token}]
---
# Adding a store that is there already changes nothing. The name changes with the content: a Job cannot be updated.
apiVersion: batch/v1
kind: Job
metadata:
  name: fusefs-files-store-other-f1d29ccb
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: store
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
spec:
  backoffLimit: 30
  template:
    metadata:
      labels:
        app.kubernetes.io/name: files
        app.kubernetes.io/instance: fusefs
        app.kubernetes.io/component: store
        app.kubernetes.io/part-of: fusefs
        team: storage
    spec:
      serviceAccountName: fusefs-files-server
      automountServiceAccountToken: false
      enableServiceLinks: false
      restartPolicy: OnFailure
      imagePullSecrets:
        - name: registry
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: store
          image: "ghcr.io/fusefs/fusefs@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"
          imagePullPolicy: IfNotPresent
          args:
            - store
            - add
            - other
            - https://s3.example.com/b
            - --credential=other
          env:
            - {name: FUSEFS_MASTER, value: "fusefs-files-master-0.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-1.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-2.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-3.fusefs-files-master.fusefs.svc.k8s.example.com:7000,fusefs-files-master-4.fusefs-files-master.fusefs.svc.k8s.example.com:7000"}
            - {name: FUSEFS_TOKEN_FILE, value: /etc/fusefs/token/token}
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 10m
              memory: 32Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: token, mountPath: /etc/fusefs/token, readOnly: true}
      volumes:
        - name: token
          secret:
            secretName: cluster-token
            defaultMode: 288 # 0440
            items: [{key: secret, path: token}]
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.fusefs.io
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
spec:
  attachRequired: true
  podInfoOnMount: true
  fsGroupPolicy: File
  volumeLifecycleModes: [Persistent]
  storageCapacity: true
  seLinuxMount: true
  requiresRepublish: false
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: fusefs-files-master
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: master
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
    release: prometheus
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: files
      app.kubernetes.io/instance: fusefs
      app.kubernetes.io/component: master
  podMetricsEndpoints:
    - port: grpc
      path: /metrics
      interval: 30s
      scheme: https
      tlsConfig:
        serverName: fusefs
        ca: {configMap: {name: fusefs-files-ca, key: ca.crt}}
      authorization:
        type: Bearer
        credentials: {name: fusefs-files-metrics, key: token} # it opens nothing else
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: fusefs-files-metanode
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: metanode
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
    release: prometheus
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: files
      app.kubernetes.io/instance: fusefs
      app.kubernetes.io/component: metanode
  podMetricsEndpoints:
    - port: grpc
      path: /metrics
      interval: 30s
      scheme: https
      tlsConfig:
        serverName: fusefs
        ca: {configMap: {name: fusefs-files-ca, key: ca.crt}}
      authorization:
        type: Bearer
        credentials: {name: fusefs-files-metrics, key: token} # it opens nothing else
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: fusefs-files-csi-controller
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
    release: prometheus
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: files
      app.kubernetes.io/instance: fusefs
      app.kubernetes.io/component: csi-controller
  podMetricsEndpoints:
    - port: metrics
      path: /metrics
      interval: 30s
      scheme: https
      tlsConfig: {insecureSkipVerify: true} # the driver has no certificate of the cluster, and makes its own
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: fusefs-files-csi-node
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
    release: prometheus
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: files
      app.kubernetes.io/instance: fusefs
      app.kubernetes.io/component: csi-node
  podMetricsEndpoints:
    - port: metrics
      path: /metrics
      interval: 30s
      scheme: https
      tlsConfig: {insecureSkipVerify: true} # the driver has no certificate of the cluster, and makes its own
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: fusefs-files
  namespace: fusefs
  labels:
    app.kubernetes.io/name: files
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: monitoring
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    team: storage
    release: prometheus
spec:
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
