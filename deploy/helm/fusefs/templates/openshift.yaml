{{- if and .Values.openshift .Values.csi.enabled }}
{{- $full := include "fusefs.fullname" . }}
{{- $ns := .Release.Namespace }}
{{- $labels := include "fusefs.labels" (dict "root" $ "component" "csi") }}
{{- /* Servers, Jobs and the controller fit restricted-v2, which every account may use. Fuse pods are admitted by the rights of the
       controller, which creates them. */}}
{{- $grants := list (dict "account" "csi-node" "scc" "privileged" "namespace" $ns) }}
{{- $grants = append $grants (dict "account" "host" "scc" (printf "%s-host" $full) "namespace" $ns "volumes" (list "emptyDir" "hostPath")) }}
{{- if eq .Values.runtime "pod" }}
{{- $grants = append $grants (dict "account" "csi-controller" "scc" (printf "%s-fuse" $full) "namespace" .Values.fuse.namespace "volumes" (list "emptyDir")) }}
{{- end }}
{{- range $grants }}
{{- if .volumes }}
{{- $isAssigned := and (ne .account "host") (eq (include "fusefs.userId" $) "auto") }}
---
apiVersion: security.openshift.io/v1
kind: SecurityContextConstraints
metadata:
  name: {{ .scc }}
  labels:
    {{- $labels | nindent 4 }}
allowHostDirVolumePlugin: {{ has "hostPath" .volumes }}
allowHostIPC: false
allowHostNetwork: false
allowHostPID: false
allowHostPorts: false
allowPrivilegeEscalation: false
allowPrivilegedContainer: false
readOnlyRootFilesystem: true
requiredDropCapabilities: [ALL]
runAsUser: {type: {{ ternary "MustRunAsRange" "MustRunAsNonRoot" $isAssigned }}}
fsGroup: {type: {{ ternary "MustRunAs" "RunAsAny" $isAssigned }}}
supplementalGroups: {type: RunAsAny}
seLinuxContext: {type: RunAsAny}
seccompProfiles: [runtime/default]
volumes: {{ toJson .volumes }}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $full }}-{{ .account }}-scc
  namespace: {{ .namespace }}
  labels:
    {{- $labels | nindent 4 }}
rules:
  - {apiGroups: [security.openshift.io], resources: [securitycontextconstraints], resourceNames: [{{ .scc }}], verbs: [use]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $full }}-{{ .account }}-scc
  namespace: {{ .namespace }}
  labels:
    {{- $labels | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $full }}-{{ .account }}-scc}
subjects:
  - {kind: ServiceAccount, name: {{ $full }}-{{ .account }}, namespace: {{ $ns }}}
{{- end }}
{{- end }}
