{{- if .Values.podMonitor.enabled }}
{{- $full := include "fusefs.fullname" . }}
{{- $roles := list }}
{{- if .Values.masters.enabled }}{{ $roles = append $roles "master" }}{{ end }}
{{- if .Values.metanodes.enabled }}{{ $roles = append $roles "metanode" }}{{ end }}
{{- if .Values.csi.enabled }}{{ $roles = concat $roles (list "csi-controller" "csi-node") }}{{ end }}
{{- range $role := $roles }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $full }}-{{ $role }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "fusefs.labels" (dict "root" $ "component" $role) | nindent 4 }}
    {{- with $.Values.podMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "fusefs.selector" (dict "root" $ "component" $role) | nindent 6 }}
  podMetricsEndpoints:
    - port: {{ hasPrefix "csi-" $role | ternary "metrics" "grpc" }}
      path: /metrics
      interval: {{ $.Values.podMonitor.interval }}
      {{- if ne $.Values.tls.mode "plain" }}
      scheme: https
      {{- if hasPrefix "csi-" $role }}
      tlsConfig: {insecureSkipVerify: true} # the driver has no certificate of the cluster, and makes its own
      {{- else }}
      tlsConfig:
        serverName: fusefs
        {{- if eq $.Values.tls.mode "auto" }}
        ca: {configMap: {name: {{ $full }}-ca, key: ca.crt}}
        {{- else }}
        ca: {secret: {name: {{ include "fusefs.tlsSecret" $ }}, key: ca.crt}}
        {{- end }}
      {{- end }}
      {{- end }}
      {{- if not (hasPrefix "csi-" $role) }}
      authorization:
        type: Bearer
        {{- if include "fusefs.ownMetricsToken" $ }}
        credentials: {name: {{ $full }}-metrics, key: token} # it opens nothing else
        {{- else }}
        credentials: {name: {{ include "fusefs.tokenSecret" $ }}, key: {{ $.Values.token.key }}}
        {{- end }}
      {{- end }}
{{- end }}
{{- end }}
