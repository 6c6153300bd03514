{{/* The value userId as text: empty, auto or digits. */}}
{{- define "fusefs.userId" -}}
{{- $id := .Values.userId | default (and .Values.openshift "auto") | default "" }}
{{- if kindIs "string" $id }}{{ $id }}{{ else }}{{ int64 $id }}{{ end }}
{{- end }}

{{/* The fields of a pod's securityContext that say who it is. */}}
{{- define "fusefs.podUser" -}}
{{- $id := include "fusefs.userId" . -}}
runAsNonRoot: true
{{- if ne $id "auto" }}
runAsUser: {{ $id | default 65532 }}
runAsGroup: {{ ternary 65532 0 (empty $id) }}
fsGroup: {{ $id | default 65532 }}
{{- end }}
{{- end }}

{{/* The securityContext of a server's pod, in which userId wins: (dict "root" $ "own" podSecurityContext). */}}
{{- define "fusefs.serverSecurity" -}}
{{- if include "fusefs.userId" .root }}
{{- include "fusefs.podUser" .root }}
{{- with omit .own "runAsNonRoot" "runAsUser" "runAsGroup" "fsGroup" }}{{ toYaml . | nindent 0 }}{{ end }}
{{- else }}
{{- toYaml .own }}
{{- end }}
{{- end }}

{{- define "fusefs.seLinuxType" -}}
{{ .Values.seLinuxType | default (and .Values.openshift "spc_t") | default "" }}
{{- end }}

{{/* For the securityContext of a DaemonSet's pod. */}}
{{- define "fusefs.seLinuxOptions" -}}
{{- with include "fusefs.seLinuxType" . }}seLinuxOptions: {type: {{ quote . }}}{{ end }}
{{- end }}

{{/* Of keeper and mount daemon. On OpenShift they need rights that the servers must not get. */}}
{{- define "fusefs.hostAccount" -}}
{{ include "fusefs.fullname" . }}-{{ if .Values.openshift }}host{{ else }}server{{ end }}
{{- end }}
