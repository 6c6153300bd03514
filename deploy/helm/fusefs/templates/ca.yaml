{{- with include "fusefs.caPublisher" . }}
{{- $name := printf "%s-ca" (include "fusefs.fullname" $) }}
{{- $labels := include "fusefs.labels" (dict "root" $ "component" "tls") }}
# The {{ . }} writes the CA of the cluster token here, as ca.crt.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- $labels | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- $labels | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}], verbs: [get, update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- $labels | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ include "fusefs.fullname" $ }}-{{ . }}, namespace: {{ $.Release.Namespace }}}
{{- end }}
