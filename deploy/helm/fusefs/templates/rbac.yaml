{{- if include "fusefs.mastersCheckNodes" . }}
{{- $master := dict "root" $ "component" "master" }}
# Masters ask the API server from which node the ServiceAccount token of a node plugin is.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "fusefs.fullname" . }}-master
  labels:
    {{- include "fusefs.labels" $master | nindent 4 }}
rules:
  - {apiGroups: [authentication.k8s.io], resources: [tokenreviews], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ include "fusefs.fullname" . }}-master
  labels:
    {{- include "fusefs.labels" $master | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ include "fusefs.fullname" . }}-master}
subjects:
  - {kind: ServiceAccount, name: {{ include "fusefs.fullname" . }}-master, namespace: {{ .Release.Namespace }}}
---
{{- end }}
{{- if .Values.csi.enabled }}
{{- $full := include "fusefs.fullname" . }}
{{- $ns := .Release.Namespace }}
{{- $controller := dict "root" $ "component" "csi-controller" }}
{{- $node := dict "root" $ "component" "csi-node" }}
# What provisioner, attacher and resizer need, and the driver for events and conditions of claims. No secrets.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $full }}-csi-controller
  labels:
    {{- include "fusefs.labels" $controller | nindent 4 }}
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
  {{- if include "fusefs.snapshots" . }}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots, volumesnapshotclasses], verbs: [get, list, watch]}
  # The provisioner holds a finalizer on the snapshot that it restores.
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots], verbs: [update]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents], verbs: [get, list, watch, update, patch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents/status], verbs: [update, patch]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $full }}-csi-controller
  labels:
    {{- include "fusefs.labels" $controller | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $full }}-csi-controller}
subjects:
  - {kind: ServiceAccount, name: {{ $full }}-csi-controller, namespace: {{ $ns }}}
---
# Leader election of the sidecars, and what the driver has to know of its node plugins.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $full }}-csi-controller
  namespace: {{ $ns }}
  labels:
    {{- include "fusefs.labels" $controller | nindent 4 }}
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [csi-fusefs-io, external-attacher-leader-csi-fusefs-io, external-resizer-csi-fusefs-io]
    verbs: [get, update, patch]
  {{- if include "fusefs.snapshots" . }}
  - {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [external-snapshotter-leader-csi-fusefs-io], verbs: [get, update, patch]}
  {{- end }}
  {{- if eq .Values.runtime "pod" }}
  # Fuse pods get a new image after the node plugins.
  - {apiGroups: [apps], resources: [daemonsets], resourceNames: [{{ $full }}-csi-node], verbs: [get]}
  {{- else }}
  # One controller at a time looks after claims.
  - {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [fusefs-controller], verbs: [get, watch, update, patch]}
  {{- end }}
  {{- if .Values.csi.driver.storageCapacity }}
  - {apiGroups: [storage.k8s.io], resources: [csistoragecapacities], verbs: [get, list, watch, create, update, patch, delete]}
  - {apiGroups: [""], resources: [pods], verbs: [get]}
  - {apiGroups: [apps], resources: [replicasets], verbs: [get]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $full }}-csi-controller
  namespace: {{ $ns }}
  labels:
    {{- include "fusefs.labels" $controller | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $full }}-csi-controller}
subjects:
  - {kind: ServiceAccount, name: {{ $full }}-csi-controller, namespace: {{ $ns }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $full }}-csi-node
  labels:
    {{- include "fusefs.labels" $node | nindent 4 }}
rules:
  - {apiGroups: [storage.k8s.io], resources: [volumeattachments], verbs: [get, list, watch]}
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list]}
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
  - {apiGroups: [""], resources: [events], verbs: [create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $full }}-csi-node
  labels:
    {{- include "fusefs.labels" $node | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $full }}-csi-node}
subjects:
  - {kind: ServiceAccount, name: {{ $full }}-csi-node, namespace: {{ $ns }}}
{{- if eq .Values.runtime "pod" }}
---
# The controller makes and removes fuse pods, and sees no other pods.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $full }}-csi-controller
  namespace: {{ .Values.fuse.namespace }}
  labels:
    {{- include "fusefs.labels" $controller | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [get, list, watch, create, patch, delete]}
  # One controller at a time does so.
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [fusefs-controller], verbs: [get, watch, update, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $full }}-csi-controller
  namespace: {{ .Values.fuse.namespace }}
  labels:
    {{- include "fusefs.labels" $controller | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $full }}-csi-controller}
subjects:
  - {kind: ServiceAccount, name: {{ $full }}-csi-controller, namespace: {{ $ns }}}
---
# The node plugin looks for the fuse pods of its node; it can neither make nor change them.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $full }}-csi-node
  namespace: {{ .Values.fuse.namespace }}
  labels:
    {{- include "fusefs.labels" $node | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $full }}-csi-node
  namespace: {{ .Values.fuse.namespace }}
  labels:
    {{- include "fusefs.labels" $node | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $full }}-csi-node}
subjects:
  - {kind: ServiceAccount, name: {{ $full }}-csi-node, namespace: {{ $ns }}}
{{- end }}
{{- end }}
