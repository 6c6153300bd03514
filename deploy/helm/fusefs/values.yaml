# Every value of the chart. `values.schema.json` refuses unknown ones.

nameOverride: ""
fullnameOverride: ""
# Labels of every object.
commonLabels: {}
# DNS suffix of the cluster; not used where addresses are given as IPs (masters.clusterIPs, metanodes.clusterIPs).
clusterDomain: cluster.local
# kubelet's --root-dir.
kubeletPath: /var/lib/kubelet
# Directory on every node for records, journals and the keeper's socket; must survive reboots.
nodeStatePath: /var/lib/fusefs-csi

# One image for all roles.
image:
  repository: ghcr.io/fusefs/fusefs
  # Default: the chart's appVersion.
  tag: ""
  # sha256:...; wins over the tag.
  digest: ""
  pullPolicy: IfNotPresent
# The same Secrets are needed in the namespace of the fuse pods (fuse.namespace).
imagePullSecrets: []

log:
  # FUSEFS_LOG: error, warn, info, debug or a filter.
  filter: info,openraft=error
  json: true

# Who serves the volumes: `pod` = an unprivileged pod per node and volume (recommended), `mountd` = the processes of one
# unprivileged DaemonSet. In both the node plugin mounts, and keeps every mount together with the keeper.
runtime: pod

# For strict clusters: docs/kubernetes/openshift.md.
# User of servers, Jobs, CSI controller and fuse pods. Empty = 65532, or the servers' podSecurityContext. A number = that user, in the
# group 0. auto = the pods name none, and the cluster assigns it.
# It must then assign an fsGroup too, or the pods cannot read their Secrets.
userId: ""
# SELinux type of the pods that share sockets and files with the node: node plugin, keeper, mount daemon and fuse pods. spc_t on RHEL.
seLinuxType: ""
# Adds SecurityContextConstraints. Empty values above then mean auto and spc_t.
openshift: false

# The secret that all servers and the CSI driver share.
token:
  # Name of an existing Secret; empty = the chart makes one.
  existingSecret: ""
  key: token
  # 16 to 1024 printable characters; empty = random at the first install, kept by upgrades.
  value: ""

# Encryption of what servers, CSI driver and mounts say to each other.
tls:
  # auto = TLS under a CA that is derived from the token. required = TLS with the certificate files below. optional = those files and
  # plain text, to change a running installation. plain = none: who listens on the pods' network has tokens and keys.
  mode: auto
  # A Secret with ca.crt, tls.crt and tls.key, for example from `fusefs tls init`. Empty = the issuer makes one.
  existingSecret: ""
  # cert-manager, which renews the certificates, or helm: the first `helm install` makes them, valid for ten years. Tools that only
  # render the chart would make a new CA each time, so do not use helm with them.
  issuer: cert-manager
  # Stores may have http:// addresses. Otherwise the Job of a new one fails, and `fusefs status` reports existing ones.
  insecureStores: false

# Namespace of the release: only for rendered manifests, Helm has --create-namespace.
namespace:
  create: false

masters:
  # false = the masters run elsewhere; then `addresses` is required.
  enabled: true
  # 1, 3, 5 or 7. It changes later only with `join`: docs/kubernetes/scaling.md#more-or-fewer-masters.
  replicas: 3
  # For a cluster that exists, never at its first start: a master with an empty disk joins the others. A Job takes in new ones.
  join: false
  port: 7000
  # Address to listen on; "[::]" for IPv6.
  listen: 0.0.0.0
  # host:port of every master as clients dial it. Default: from the Services below.
  addresses: []
  # One free ClusterIP per master: a Service per pod, so that no DNS is needed. Cannot be changed later.
  clusterIPs: []
  storage:
    # pvc, hostPath (persistent volumes of the chart, see hostPaths) or emptyDir (data is lost with the pod: for tests).
    type: pvc
    # pvc: null = the cluster's default class, "" = none.
    storageClassName: null
    size: 10Gi
    accessModes: [ReadWriteOnce]
    # hostPath: one {node, path} per replica; the pod is bound to that node.
    hostPaths: []
    # What happens to the claims when the release is removed: Retain or Delete.
    whenDeleted: Retain
  # Settings by environment: FUSEFS_<NAME>, for example FUSEFS_LEASE_MS.
  env: []
  annotations: {}
  podAnnotations: {}
  podLabels: {}
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 1Gi}
  podSecurityContext: &podSecurityContext
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
  # Not below that of fuse pods, or the scheduler may remove the servers to make room for their clients.
  priorityClassName: system-node-critical
  nodeSelector: {}
  tolerations: []
  # Default: spread over nodes and zones where possible.
  affinity: {}
  topologySpreadConstraints: []
  terminationGracePeriodSeconds: 30
  pdb: {enabled: true, maxUnavailable: 1}
  serviceAccount:
    # For example a cloud role for stores without credentials.
    annotations: {}

metanodes:
  enabled: true
  replicas: 3
  port: 7001
  listen: 0.0.0.0
  # One free ClusterIP per metanode. A metanode must keep its address.
  clusterIPs: []
  # What counts as one host for placement: a field of the pod, such as spec.nodeName.
  failureDomainField: spec.nodeName
  # The zone for placement, also a field of the pod. Kubernetes 1.35 and newer copy this label from the node to its pods, so no right
  # on nodes is needed. Where pods have no such label, there are no zones.
  zoneField: metadata.labels['topology.kubernetes.io/zone']
  # Bytes of disk that a metanode reports; 0 = not limited.
  capacityBytes: 0
  storage:
    type: pvc
    storageClassName: null
    size: 50Gi
    accessModes: [ReadWriteOnce]
    hostPaths: []
    whenDeleted: Retain
  env: []
  annotations: {}
  podAnnotations: {}
  podLabels: {}
  resources:
    requests: {cpu: 250m, memory: 1Gi}
    limits: {memory: 4Gi}
  podSecurityContext: *podSecurityContext
  # As for the masters.
  priorityClassName: system-node-critical
  nodeSelector: {}
  tolerations: []
  affinity: {}
  topologySpreadConstraints: []
  terminationGracePeriodSeconds: 60
  pdb: {enabled: true, maxUnavailable: 1}

# Object stores: each is added to the cluster by a Job, and its credentials are mounted into the masters.
# - name: main
#   url: https://s3.example.com/bucket/prefix
#   region: us-east-1
#   virtualHosted: false
#   # Server-side encryption of uploads: AES256, aws:kms, aws:kms:dsse or none; empty = as it is. A KMS key implies aws:kms.
#   sse: ""
#   sseKey: ""
#   # Encryption by fusefs: Secrets with a master key in the field `key`, newest first. Needs TLS alone. Keep a copy of the
#   # key elsewhere. Neither this nor compression (zstd) can be turned on or off later.
#   keySecrets: []
#   compress: ""
#   # Role of AWS whose keys mounts get, narrowed to their volume, and another service than AWS that makes such keys.
#   role: ""
#   sts: ""
#   # true = mounts get the keys of the whole store, instead of an STS's keys or signed URLs.
#   whole: false
#   # A Secret of the release's namespace with the keys below. Without credentials: the masters' standard AWS chain.
#   existingSecret: s3-main
#   accessKeyField: access_key
#   secretKeyField: secret_key
#   sessionTokenField: ""
#   # The certificates of the store's own authority, in the same Secret.
#   caField: ""
#   # or, instead of existingSecret, the keys themselves:
#   accessKey: ""
#   secretKey: ""
stores: []
# Buckets that a StorageClass can import, with the parameter `import: NAME[/PREFIX]`. They are never written to. The fields are those of a
# store, without encryption and compression. Mounts get signed URLs, or read-only credentials where an STS gives them.
# - name: lake
#   url: s3://my-data
#   existingSecret: s3-lake
#   # or, for a public bucket:
#   anonymous: true
sources: []
storeJob:
  backoffLimit: 30
  resources:
    requests: {cpu: 10m, memory: 32Mi}
    limits: {memory: 256Mi}

csi:
  enabled: true
  # Space that all volumes together may be promised, for example 100TiB; empty = not limited.
  capacityPool: ""
  driver:
    # Leave it. The driver applies fsGroup itself, so kubelet changes no owners under any policy.
    fsGroupPolicy: None
    # Report free capacity to the scheduler; needs capacityPool.
    storageCapacity: false
    seLinuxMount: false
  controller:
    replicas: 2
    # Volumes that this driver made, no client has ever written to, and whose claims have been gone for so long. They are
    # told in the log and by an event; `remove: true` removes them.
    forgotten: {remove: false, afterHours: 24}
    extraArgs: []
    env: []
    annotations: {}
    podAnnotations: {}
    podLabels: {}
    resources:
      requests: {cpu: 10m, memory: 64Mi}
      limits: {memory: 256Mi}
    priorityClassName: system-cluster-critical
    nodeSelector: {}
    tolerations: []
    affinity: {}
    pdb: {enabled: true, maxUnavailable: 1}
  node:
    # Most volumes on a node; the scheduler heeds it. 0 = with runtime=mountd no limit, with runtime=pod by the node's memory (memory /
    # (fuse.memoryRequest + 64 MiB)), and at most 40 % of the pods that kubelet runs: a volume takes one, and so does who uses it.
    maxVolumes: 0
    # Labels of the node as a map, for example {topology.kubernetes.io/zone: a}; the same on every node of the release.
    topology: {}
    # After so many seconds an unmount parks what could not be written.
    unstageTimeoutSeconds: 90
    # Have kubelet restart the registrar when its socket is gone; current kubelets need no such help.
    registrarProbe: false
    extraArgs: []
    env: []
    annotations: {}
    podAnnotations: {}
    podLabels: {}
    resources:
      # Its weight on a busy node: above that of the fuse pods, which wait for it.
      requests: {cpu: 50m, memory: 64Mi}
      limits: {memory: 512Mi}
    updateStrategy:
      type: RollingUpdate
      rollingUpdate: {maxUnavailable: 1}
    terminationGracePeriodSeconds: 30
  # Serve VolumeSnapshots: true, false, or auto = if the cluster has their CRDs. The chart installs neither these nor the snapshot controller.
  snapshots: auto
  sidecars:
    provisioner:
      image: {repository: registry.k8s.io/sig-storage/csi-provisioner, tag: v6.4.1, digest: "", pullPolicy: IfNotPresent}
      extraArgs: []
      resources: &sidecar {requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 256Mi}}
    attacher:
      image: {repository: registry.k8s.io/sig-storage/csi-attacher, tag: v4.12.0, digest: "", pullPolicy: IfNotPresent}
      extraArgs: []
      resources: *sidecar
    resizer:
      image: {repository: registry.k8s.io/sig-storage/csi-resizer, tag: v2.3.1, digest: "", pullPolicy: IfNotPresent}
      extraArgs: []
      resources: *sidecar
    snapshotter:
      image: {repository: registry.k8s.io/sig-storage/csi-snapshotter, tag: v8.7.1, digest: "", pullPolicy: IfNotPresent}
      extraArgs: []
      resources: *sidecar
    registrar:
      image: {repository: registry.k8s.io/sig-storage/csi-node-driver-registrar, tag: v2.17.0, digest: "", pullPolicy: IfNotPresent}
      extraArgs: []
      resources: *sidecar
    livenessprobe:
      image: {repository: registry.k8s.io/sig-storage/livenessprobe, tag: v2.19.0, digest: "", pullPolicy: IfNotPresent}
      extraArgs: []
      resources: *sidecar

# What runs on each node: CSI node plugin, keeper, mount daemon.
nodes:
  # What the node plugin shows to the masters. cluster = the cluster token, which opens everything. serviceAccount = the token of its own
  # ServiceAccount: it then mounts what is attached to its node, and no more. auto = serviceAccount where the chart runs the masters,
  # and these can check such tokens: docs/kubernetes/security.md#node-plugins-without-the-cluster-token.
  credential: auto
  # Room on each node for cached file data of all its volumes together, for example 100Gi; empty = none. It outlives pods, and takes
  # the place of the fuse pods' own caches: docs/kubernetes/cache.md.
  diskCache: ""
  # Directory of the node that holds it; empty = nodeStatePath.
  diskCachePath: ""
  # User and group of keeper and mount daemon.
  # They own directories of the node, so userId does not apply to them.
  runAsUser: 65532
  runAsGroup: 65532
  nodeSelector: {kubernetes.io/os: linux}
  affinity: {}
  tolerations: [{operator: Exists}]
  priorityClassName: system-node-critical

# Holds a copy of every mount, so that the node plugin and those who serve can be replaced. Its pods are only replaced when
# they are deleted (OnDelete), never at the same time as the others.
keeper:
  enabled: true
  # true = new keeper pods get the present `image`. Otherwise an upgrade leaves their image as it is.
  upgrade: false
  resources:
    requests: {cpu: 5m, memory: 16Mi}
    limits: {memory: 64Mi}

# runtime=pod: the pods that serve volumes.
fuse:
  namespace: fusefs-fuse
  createNamespace: true
  # Empty = a class of the chart: before ordinary pods, after every server, and never preempting. Another one must be below that
  # of masters and metanodes.
  priorityClassName: ""
  # Most memory of a fuse pod; its caches fit into it. A StorageClass with the parameter `memory` has its own.
  memory: 1Gi
  # What the scheduler counts for each volume on a node. Where there is no room for it, a fuse pod runs without requests.
  memoryRequest: 64Mi
  # Room on the node for file data that a fuse pod has read or written, for example 10Gi; empty = none. It ends with the pod. A
  # StorageClass with the parameter `diskCache` has its own.
  diskCache: ""
  cpuRequest: 10m
  # Environment of new fuse pods, as {name, value}: for example HTTPS_PROXY, where a proxy is the only way to the object store.
  env: []
  # Grows with each change of the image, so that no controller that is left over from before takes it back. 0 = the revision of the
  # Helm release. Tools that only render the chart know none: the last controller to take over decides.
  generation: 0

# ResourceQuota for the system-critical priority classes in both namespaces: some clusters demand one.
quota:
  enabled: true
  # Most critical pods in each of them.
  pods: 100000

# runtime=mountd: the pod of each node whose processes serve its volumes.
mountd:
  extraArgs: []
  env: []
  annotations: {}
  podAnnotations: {}
  podLabels: {}
  resources:
    requests: {cpu: 50m, memory: 256Mi}
  updateStrategy: {type: OnDelete}
  terminationGracePeriodSeconds: 5

# StorageClasses. Parameters: store, inodes, partitions, replicas, minReplicas, owner, mode, memory, diskCache, trash, purge, close,
# localLocks, evictAfter, import (see docs/kubernetes/volumes.md).
storageClasses:
  - name: fusefs
    default: false
    annotations: {}
    parameters: {}
    mountOptions: []
    reclaimPolicy: Delete
    volumeBindingMode: Immediate
    allowVolumeExpansion: true

# A further class for ReadWriteOnce claims: the first of storageClasses with `close: journal` and `localLocks: "true"`. Small files and
# SQLite are faster there, but a lost node loses recently closed files (docs/mounting/close-journal.md).
singleNodeStorageClass:
  enabled: false
  name: fusefs-single-node

# Only the pods of fusefs reach masters and metanodes, where the cluster's network enforces such policies.
networkPolicy:
  enabled: true
  # Further peers (NetworkPolicyPeer) that may: monitoring, machines that mount directly, parts of fusefs outside of this release.
  clients: []

# For the Prometheus operator: masters, metanodes, CSI controller and node plugins. Prometheus has to be among
# networkPolicy.clients.
podMonitor:
  enabled: false
  interval: 30s
  # Token that reads the servers' metrics and opens nothing else; empty = random at the first install, kept by upgrades, or with
  # token.existingSecret the cluster token.
  token: ""
  labels: {}

# Alerts for the Prometheus operator; docs/troubleshooting.md has the remedy of each. They need the metrics that podMonitor has read.
prometheusRule:
  enabled: false
  labels: {}

# A ConfigMap with a dashboard, which Grafana's sidecar finds by these labels.
dashboard:
  enabled: false
  labels: {grafana_dashboard: "1"}

# Further objects, as YAML maps; templates in them are expanded.
extraObjects: []
