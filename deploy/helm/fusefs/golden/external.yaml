# scripts/render-manifests, values: external.values.yaml
---
# Fuse pods come before ordinary pods and after every server, and make nobody go. A class cannot be changed: 1000000000 is the
# most that Kubernetes lets anybody but itself use.
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: fusefs-fuse
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: fuse
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
value: 1000000000
preemptionPolicy: Never
globalDefault: false
description: Pods that serve fusefs volumes
---
apiVersion: v1
kind: Namespace
metadata:
  name: fusefs-fuse
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: fuse
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
    pod-security.kubernetes.io/enforce: restricted
    pod-security.kubernetes.io/audit: restricted
    pod-security.kubernetes.io/warn: restricted
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: fusefs-csi-controller
  namespace: fusefs
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: fusefs
      app.kubernetes.io/instance: fusefs
      app.kubernetes.io/component: csi-controller
  policyTypes: [Ingress]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: fusefs-csi-node
  namespace: fusefs
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: fusefs
      app.kubernetes.io/instance: fusefs
      app.kubernetes.io/component: csi-node
  policyTypes: [Ingress]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: fusefs-keeper
  namespace: fusefs
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: keeper
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: fusefs
      app.kubernetes.io/instance: fusefs
      app.kubernetes.io/component: keeper
  policyTypes: [Ingress]
---
# Nobody connects to fuse pods; they reach the servers and the object store.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: fusefs-fuse
  namespace: fusefs-fuse
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: fuse
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
spec:
  podSelector: {}
  policyTypes: [Ingress]
---
# Some clusters allow critical priority classes only where a quota names them.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: fusefs-critical
  namespace: fusefs
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: quota
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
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
  name: fusefs-critical
  namespace: fusefs-fuse
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: quota
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
spec:
  hard:
    pods: "100000"
  scopeSelector:
    matchExpressions:
      - {scopeName: PriorityClass, operator: In, values: [system-node-critical, system-cluster-critical, fusefs-fuse]}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: fusefs-csi-controller
  namespace: fusefs
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: fusefs
      app.kubernetes.io/instance: fusefs
      app.kubernetes.io/component: csi-controller
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: fusefs-server
  namespace: fusefs
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: server
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: fusefs-csi-controller
  namespace: fusefs
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: fusefs-csi-node
  namespace: fusefs
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
automountServiceAccountToken: false
---
# The csi-controller writes the CA of the cluster token here, as ca.crt.
apiVersion: v1
kind: ConfigMap
metadata:
  name: fusefs-ca
  namespace: fusefs
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: tls
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: fusefs
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
provisioner: csi.fusefs.io
reclaimPolicy: Delete
volumeBindingMode: Immediate
allowVolumeExpansion: true
---
# What provisioner, attacher and resizer need, and the driver for events and conditions of claims. No secrets.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: fusefs-csi-controller
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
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
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: fusefs-csi-node
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
rules:
  - {apiGroups: [storage.k8s.io], resources: [volumeattachments], verbs: [get, list, watch]}
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list]}
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
  - {apiGroups: [""], resources: [events], verbs: [create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: fusefs-csi-controller
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: fusefs-csi-controller}
subjects:
  - {kind: ServiceAccount, name: fusefs-csi-controller, namespace: fusefs}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: fusefs-csi-node
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: fusefs-csi-node}
subjects:
  - {kind: ServiceAccount, name: fusefs-csi-node, namespace: fusefs}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: fusefs-ca
  namespace: fusefs
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: tls
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [fusefs-ca], verbs: [get, update]}
---
# Leader election of the sidecars, and what the driver has to know of its node plugins.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: fusefs-csi-controller
  namespace: fusefs
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [csi-fusefs-io, external-attacher-leader-csi-fusefs-io, external-resizer-csi-fusefs-io]
    verbs: [get, update, patch]
  # Fuse pods get a new image after the node plugins.
  - {apiGroups: [apps], resources: [daemonsets], resourceNames: [fusefs-csi-node], verbs: [get]}
---
# The controller makes and removes fuse pods, and sees no other pods.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: fusefs-csi-controller
  namespace: fusefs-fuse
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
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
  name: fusefs-csi-node
  namespace: fusefs-fuse
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
rules:
  - {apiGroups: [""], resources: [pods], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: fusefs-ca
  namespace: fusefs
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: tls
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: fusefs-ca}
subjects:
  - {kind: ServiceAccount, name: fusefs-csi-controller, namespace: fusefs}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: fusefs-csi-controller
  namespace: fusefs
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: fusefs-csi-controller}
subjects:
  - {kind: ServiceAccount, name: fusefs-csi-controller, namespace: fusefs}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: fusefs-csi-controller
  namespace: fusefs-fuse
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: fusefs-csi-controller}
subjects:
  - {kind: ServiceAccount, name: fusefs-csi-controller, namespace: fusefs}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: fusefs-csi-node
  namespace: fusefs-fuse
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: fusefs-csi-node}
subjects:
  - {kind: ServiceAccount, name: fusefs-csi-node, namespace: fusefs}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: fusefs-csi-node
  namespace: fusefs
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
spec:
  updateStrategy:
    rollingUpdate:
      maxUnavailable: 1
    type: RollingUpdate
  selector:
    matchLabels:
      app.kubernetes.io/name: fusefs
      app.kubernetes.io/instance: fusefs
      app.kubernetes.io/component: csi-node
  template:
    metadata:
      labels:
        app.kubernetes.io/name: fusefs
        app.kubernetes.io/instance: fusefs
        app.kubernetes.io/component: csi-node
        app.kubernetes.io/part-of: fusefs
      annotations:
        kubectl.kubernetes.io/default-container: driver
        cluster-autoscaler.kubernetes.io/enable-ds-eviction: "false"
    spec:
      serviceAccountName: fusefs-csi-node
      automountServiceAccountToken: false
      enableServiceLinks: false
      # FUSE requests carry the process ids of the mounter's namespace; without the node's they would all be 0.
      hostPID: true
      terminationGracePeriodSeconds: 30
      priorityClassName: system-node-critical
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
          image: "ghcr.io/fusefs/fusefs:0.1.0"
          imagePullPolicy: IfNotPresent
          args:
            - csi
            - --mode=node
            - --endpoint=unix:///csi/csi.sock
            - --state-dir=/var/lib/fusefs-csi
            - --unstage-timeout=90
            - --runtime=pod
            - --kubelet-dir=/var/lib/kubelet
            - --fuse-namespace=fusefs-fuse
            - --fuse-memory-request=64Mi
            - --host-user=65532:65532
            - --keeper-socket=/var/lib/fusefs-csi/keeper/keeper.sock
          env:
            - {name: FUSEFS_LOG, value: "info,openraft=error"}
            - {name: FUSEFS_LOG_JSON, value: "true"}
            - {name: FUSEFS_MASTER, value: "10.0.0.1:7000,10.0.0.2:7000,[fd00::3]:7000"}
            - {name: FUSEFS_TOKEN_FILE, value: /etc/fusefs/token/token}
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          ports:
            - {name: healthz, containerPort: 9808, protocol: TCP}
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
        - name: run
          emptyDir: {medium: Memory, sizeLimit: 8Mi}
        - name: tmp
          emptyDir: {medium: Memory, sizeLimit: 8Mi}
        - name: token
          projected:
            defaultMode: 288 # 0440
            sources:
              - secret: {name: fusefs-token, items: [{key: token, path: token}]}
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
  name: fusefs-keeper
  namespace: fusefs
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: keeper
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
spec:
  # Keeper, node plugin and those who serve must never be replaced at the same time.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels:
      app.kubernetes.io/name: fusefs
      app.kubernetes.io/instance: fusefs
      app.kubernetes.io/component: keeper
  template:
    metadata:
      labels:
        app.kubernetes.io/name: fusefs
        app.kubernetes.io/instance: fusefs
        app.kubernetes.io/component: keeper
        app.kubernetes.io/part-of: fusefs
      annotations:
        cluster-autoscaler.kubernetes.io/enable-ds-eviction: "false"
    spec:
      serviceAccountName: fusefs-server
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 5
      priorityClassName: system-node-critical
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
          image: "ghcr.io/fusefs/fusefs:0.1.0"
          imagePullPolicy: IfNotPresent
          args: [node-keeper, "--socket=/var/lib/fusefs-csi/keeper/keeper.sock"]
          env:
            - {name: FUSEFS_LOG, value: "info,openraft=error"}
            - {name: FUSEFS_LOG_JSON, value: "true"}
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
  name: fusefs-csi-controller
  namespace: fusefs
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: fusefs
      app.kubernetes.io/instance: fusefs
      app.kubernetes.io/component: csi-controller
  template:
    metadata:
      labels:
        app.kubernetes.io/name: fusefs
        app.kubernetes.io/instance: fusefs
        app.kubernetes.io/component: csi-controller
        app.kubernetes.io/part-of: fusefs
      annotations:
        kubectl.kubernetes.io/default-container: driver
    spec:
      serviceAccountName: fusefs-csi-controller
      automountServiceAccountToken: false
      enableServiceLinks: false
      priorityClassName: system-cluster-critical
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: fusefs
                    app.kubernetes.io/instance: fusefs
                    app.kubernetes.io/component: csi-controller
            - weight: 50
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: fusefs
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
          image: "ghcr.io/fusefs/fusefs:0.1.0"
          imagePullPolicy: IfNotPresent
          args:
            - csi
            - --mode=controller
            - --endpoint=unix:///csi/csi.sock
            - --ca-config-map=fusefs-ca
            - --runtime=pod
            - --fuse-namespace=fusefs-fuse
            - --fuse-image=ghcr.io/fusefs/fusefs:0.1.0
            - --fuse-image-pull-policy=IfNotPresent
            - --fuse-generation=1
            - --node-plugins=fusefs/fusefs-csi-node
            - --fuse-priority-class=fusefs-fuse
            - --fuse-memory=1Gi
            - --fuse-memory-request=64Mi
            - --fuse-cpu-request=10m
            - --forgotten-after=24
          env:
            - {name: FUSEFS_LOG, value: "info,openraft=error"}
            - {name: FUSEFS_LOG_JSON, value: "true"}
            - {name: FUSEFS_MASTER, value: "10.0.0.1:7000,10.0.0.2:7000,[fd00::3]:7000"}
            - {name: FUSEFS_TOKEN_FILE, value: /etc/fusefs/token/token}
          ports:
            - {name: healthz, containerPort: 9808, protocol: TCP}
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
            secretName: fusefs-token
            defaultMode: 288 # 0440
            items: [{key: token, path: token}]
        - name: api
          projected:
            defaultMode: 292 # 0444
            sources:
              - serviceAccountToken: {path: token, expirationSeconds: 3607}
              - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
              - downwardAPI: {items: [{path: namespace, fieldRef: {apiVersion: v1, fieldPath: metadata.namespace}}]}
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.fusefs.io
  labels:
    app.kubernetes.io/name: fusefs
    app.kubernetes.io/instance: fusefs
    app.kubernetes.io/component: csi
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: fusefs
    helm.sh/chart: fusefs-0.1.0
spec:
  attachRequired: true
  podInfoOnMount: true
  fsGroupPolicy: None
  volumeLifecycleModes: [Persistent]
  storageCapacity: false
  seLinuxMount: false
  requiresRepublish: false
