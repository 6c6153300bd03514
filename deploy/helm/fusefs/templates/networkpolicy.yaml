{{- if .Values.networkPolicy.enabled }}
{{- $full := include "fusefs.fullname" . }}
{{- $ns := .Release.Namespace }}
{{- $servers := list }}
{{- if .Values.masters.enabled }}{{ $servers = append $servers (dict "role" "master" "values" .Values.masters) }}{{ end }}
{{- if .Values.metanodes.enabled }}{{ $servers = append $servers (dict "role" "metanode" "values" .Values.metanodes) }}{{ end }}
{{- if not .Values.networkPolicy.clients }}
{{- $remedy := "name them in networkPolicy.clients, or set networkPolicy.enabled=false" }}
{{- if .Values.podMonitor.enabled }}{{ fail (cat "the network policies would keep the pods of Prometheus out:" $remedy) }}{{ end }}
{{- if and $servers (not (and .Values.masters.enabled .Values.metanodes.enabled .Values.csi.enabled)) }}
{{- fail (cat "the network policies would keep the addresses of servers and clients outside of this release out:" $remedy) }}
{{- end }}
{{- end }}
{{- range $servers }}
---
# Servers, the driver, fuse pods and the peers of networkPolicy.clients; kubelet's probes are let in by the network plugin.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $full }}-{{ .role }}
  namespace: {{ $ns }}
  labels:
    {{- include "fusefs.labels" (dict "root" $ "component" .role) | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "fusefs.selector" (dict "root" $ "component" .role) | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/instance: {{ $.Release.Name }}
              app.kubernetes.io/part-of: fusefs
        {{- if and $.Values.csi.enabled (eq $.Values.runtime "pod") }}
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: {{ $.Values.fuse.namespace }}
        {{- end }}
        {{- with $.Values.networkPolicy.clients }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports:
        - {protocol: TCP, port: {{ .values.port }}}
{{- end }}
{{- if .Values.csi.enabled }}
{{- $closed := list "csi-controller" "csi-node" }}
{{- if eq .Values.runtime "mountd" }}{{ $closed = append $closed "mountd" }}{{ end }}
{{- if .Values.keeper.enabled }}{{ $closed = append $closed "keeper" }}{{ end }}
{{- range $closed }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $full }}-{{ . }}
  namespace: {{ $ns }}
  labels:
    {{- include "fusefs.labels" (dict "root" $ "component" .) | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "fusefs.selector" (dict "root" $ "component" .) | nindent 6 }}
  policyTypes: [Ingress]
  {{- if and $.Values.podMonitor.enabled $.Values.networkPolicy.clients (hasPrefix "csi-" .) }}
  ingress:
    - from:
        {{- toYaml $.Values.networkPolicy.clients | nindent 8 }}
      ports:
        - {protocol: TCP, port: {{ include "fusefs.metricsPort" $ }}}
  {{- end }}
{{- end }}
{{- if eq .Values.runtime "pod" }}
---
# Nobody connects to fuse pods; they reach the servers and the object store.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $full }}-fuse
  namespace: {{ .Values.fuse.namespace }}
  labels:
    {{- include "fusefs.labels" (dict "root" $ "component" "fuse") | nindent 4 }}
spec:
  podSelector: {}
  policyTypes: [Ingress]
{{- end }}
{{- end }}
{{- end }}
