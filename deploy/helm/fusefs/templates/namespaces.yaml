{{- if and (lookup "v1" "Namespace" "" "kube-system") (semverCompare "<1.30.0-0" .Capabilities.KubeVersion.Version) }}
{{- fail "Kubernetes 1.30 or newer is needed" }}
{{- end }}
{{- if .Values.namespace.create }}
apiVersion: v1
kind: Namespace
metadata:
  name: {{ .Release.Namespace }}
  labels:
    {{- include "fusefs.labels" (dict "root" $ "component" "namespace") | nindent 4 }}
    # The node plugin mounts for other pods, which only privileged pods may do.
    pod-security.kubernetes.io/enforce: privileged
    pod-security.kubernetes.io/audit: privileged
    pod-security.kubernetes.io/warn: privileged
{{- end }}
{{- if and .Values.csi.enabled (eq .Values.runtime "pod") }}
{{- if eq .Values.fuse.namespace .Release.Namespace }}
{{- fail "fuse.namespace must be a namespace of its own" }}
{{- end }}
{{- if .Values.fuse.createNamespace }}
---
apiVersion: v1
kind: Namespace
metadata:
  name: {{ .Values.fuse.namespace }}
  labels:
    {{- include "fusefs.labels" (dict "root" $ "component" "fuse") | nindent 4 }}
    {{- /* The other levels allow only the SELinux types of ordinary containers. */}}
    {{- $level := ternary "restricted" "privileged" (has (include "fusefs.seLinuxType" .) (list "" "container_t")) }}
    pod-security.kubernetes.io/enforce: {{ $level }}
    pod-security.kubernetes.io/audit: {{ $level }}
    pod-security.kubernetes.io/warn: {{ $level }}
{{- end }}
{{- end }}
{{- if .Values.quota.enabled }}
{{- $namespaces := list .Release.Namespace }}
{{- if and .Values.csi.enabled (eq .Values.runtime "pod") }}{{ $namespaces = append $namespaces .Values.fuse.namespace }}{{ end }}
{{- range $namespaces }}
{{- $classes := list "system-node-critical" "system-cluster-critical" }}
{{- if eq . $.Values.fuse.namespace }}{{ $classes = append $classes (include "fusefs.fusePriorityClass" $) | uniq }}{{ end }}
---
# Some clusters allow critical priority classes only where a quota names them.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: {{ include "fusefs.fullname" $ }}-critical
  namespace: {{ . }}
  labels:
    {{- include "fusefs.labels" (dict "root" $ "component" "quota") | nindent 4 }}
spec:
  hard:
    pods: {{ $.Values.quota.pods | int | quote }}
  scopeSelector:
    matchExpressions:
      - {scopeName: PriorityClass, operator: In, values: [{{ join ", " $classes }}]}
{{- end }}
{{- end }}
