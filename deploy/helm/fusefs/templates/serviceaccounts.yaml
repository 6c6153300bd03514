{{- $full := include "fusefs.fullname" . }}
{{- /* Nobody gets an API token by default; containers that need one mount it. */}}
{{- $accounts := list "server" }}
{{- if .Values.masters.enabled }}{{ $accounts = append $accounts "master" }}{{ end }}
{{- if .Values.csi.enabled }}{{ $accounts = concat $accounts (list "csi-controller" "csi-node") }}{{ end }}
{{- if and .Values.csi.enabled .Values.openshift }}{{ $accounts = append $accounts "host" }}{{ end }}
{{- range $accounts }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $full }}-{{ . }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "fusefs.labels" (dict "root" $ "component" .) | nindent 4 }}
  {{- if eq . "master" }}
  {{- with $.Values.masters.serviceAccount.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- end }}
automountServiceAccountToken: false
{{- end }}
