# Every option that adds an object or a field.
nameOverride: files
commonLabels: {team: storage}
clusterDomain: k8s.example.com
image: {digest: "sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"}
imagePullSecrets: [{name: registry}]
log: {filter: debug, json: false}
token: {existingSecret: cluster-token, key: secret}
namespace: {create: true}
masters:
  replicas: 5
  join: true
  env: [{name: FUSEFS_LEASE_MS, value: "20000"}]
  annotations: {example.com/owner: storage}
  podAnnotations: {example.com/scrape: "true"}
  podLabels: {tier: metadata}
  priorityClassName: system-cluster-critical
  nodeSelector: {pool: metadata}
  tolerations: [{key: metadata, operator: Exists}]
  affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions: [{key: disk, operator: In, values: [ssd]}]}]}}}
  serviceAccount: {annotations: {eks.amazonaws.com/role-arn: "arn:aws:iam::123456789012:role/fusefs"}}
metanodes:
  replicas: 4
  capacityBytes: 53687091200
  topologySpreadConstraints:
    - {maxSkew: 1, topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {app.kubernetes.io/component: metanode}}}
stores:
  - {name: aws, url: "s3://bucket", region: eu-central-1, virtualHosted: true}
  - {name: other, url: "https://s3.example.com/b", existingSecret: other, sessionTokenField: token}
csi:
  capacityPool: 100TiB
  snapshots: true
  driver: {fsGroupPolicy: File, storageCapacity: true, seLinuxMount: true}
  controller: {extraArgs: ["--group-socket"], forgotten: {remove: true, afterHours: 72}}
  node:
    maxVolumes: 500
    registrarProbe: true
    topology: {topology.kubernetes.io/zone: a, topology.kubernetes.io/region: r}
    podAnnotations: {example.com/scrape: "false"}
  sidecars:
    attacher: {extraArgs: ["--worker-threads=20"]}
nodes: {priorityClassName: system-cluster-critical, diskCache: 200Gi, diskCachePath: /mnt/nvme}
fuse: {namespace: mounts, createNamespace: false, memory: 2Gi, memoryRequest: 32Mi, diskCache: 10Gi, cpuRequest: 100m, generation: 7,
  env: [{name: HTTPS_PROXY, value: "http://me:a$(b)@proxy:3128"}, {name: NO_PROXY, value: "a.example.com,b.example.com"}]}
storageClasses:
  - name: fast
    parameters: {store: aws, partitions: 8, replicas: 3, minReplicas: 2, inodes: 1000000, owner: "1000:1000", mode: "0770", memory: 4Gi, diskCache: 100Gi}
    mountOptions: [cache_mib=1024, noexec]
    volumeBindingMode: WaitForFirstConsumer
    allowVolumeExpansion: false
  - name: kept
    annotations: {example.com/for: people}
    reclaimPolicy: Retain
singleNodeStorageClass: {enabled: true}
networkPolicy:
  clients: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
podMonitor: {enabled: true, token: not-a-secret-not-a-secret, labels: {release: prometheus}}
prometheusRule: {enabled: true, labels: {release: prometheus}}
dashboard: {enabled: true}
extraObjects:
  - {apiVersion: v1, kind: ConfigMap, metadata: {name: extra, namespace: "{{ .Release.Namespace }}"}, data: {release: "{{ .Release.Name }}"}}
