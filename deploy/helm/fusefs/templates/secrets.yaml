{{- $full := include "fusefs.fullname" . }}
{{- if not .Values.token.existingSecret }}
{{- $name := include "fusefs.tokenSecret" . }}
{{- $old := lookup "v1" "Secret" .Release.Namespace $name }}
{{- $is_set := and $old (hasKey ($old.data | default dict) .Values.token.key) }}
{{- /* A generated token stays out of the release's manifests, or `helm rollback` would undo its rotation. So a hook creates the
Secret, and later revisions adopt it without its data. */}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "fusefs.labels" (dict "root" $ "component" "token") | nindent 4 }}
  {{- if not .Values.token.value }}
  annotations:
    helm.sh/resource-policy: keep
    {{- if not $old }}
    helm.sh/hook: pre-install,pre-upgrade
    meta.helm.sh/release-name: {{ .Release.Name }}
    meta.helm.sh/release-namespace: {{ .Release.Namespace }}
    {{- end }}
  {{- end }}
type: Opaque
{{- if or .Values.token.value (not $is_set) }}
stringData:
  {{ .Values.token.key }}: {{ .Values.token.value | default (randAlphaNum 44) | quote }}
{{- end }}
{{- end }}
{{- if and (or .Values.masters.enabled .Values.metanodes.enabled) (include "fusefs.ownMetricsToken" .) }}
{{- $known := lookup "v1" "Secret" .Release.Namespace (printf "%s-metrics" $full) }}
{{- $token := .Values.podMonitor.token }}
{{- if not $token }}
{{- with $known }}{{ $token = index (.data | default dict) "token" | default "" | b64dec }}{{ end }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $full }}-metrics
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "fusefs.labels" (dict "root" $ "component" "metrics") | nindent 4 }}
type: Opaque
stringData:
  token: {{ $token | default (randAlphaNum 44) | quote }}
{{- end }}
{{- range include "fusefs.buckets" . | fromJsonArray }}
{{- if .accessKey }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $full }}-store-{{ .name }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "fusefs.labels" (dict "root" $ "component" "store") | nindent 4 }}
type: Opaque
stringData:
  access_key: {{ .accessKey | quote }}
  secret_key: {{ required "stores[].secretKey belongs to accessKey" .secretKey | quote }}
{{- end }}
{{- end }}
