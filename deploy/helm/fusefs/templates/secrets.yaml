{{- $full := include "fusefs.fullname" . }}
{{- if not .Values.token.existingSecret }}
{{- $name := include "fusefs.tokenSecret" . }}
{{- $old := lookup "v1" "Secret" .Release.Namespace $name }}
{{- $value := .Values.token.value }}
{{- if not $value }}
{{- with $old }}{{ $value = index (.data | default dict) $.Values.token.key | default "" | b64dec }}{{ end }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "fusefs.labels" (dict "root" $ "component" "token") | nindent 4 }}
type: Opaque
stringData:
  {{ .Values.token.key }}: {{ $value | default (randAlphaNum 44) | quote }}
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
