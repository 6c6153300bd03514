{{- $full := include "fusefs.fullname" . }}
{{- range include "fusefs.buckets" . | fromJsonArray }}
{{- $args := list (.command | default "store") "add" .name .url }}
{{- if .anonymous }}{{ $args = append $args "--anonymous" }}{{ end }}
{{- with .region }}{{ $args = append $args (printf "--region=%s" .) }}{{ end }}
{{- if or .existingSecret .accessKey }}{{ $args = append $args (printf "--credential=%s" .name) }}{{ end }}
{{- if .virtualHosted }}{{ $args = append $args "--virtual-hosted" }}{{ end }}
{{- if and .sseKey (has .sse (list "none" "AES256")) }}{{ fail "sseKey of a store needs sse: aws:kms" }}{{ end }}
{{- with .sse }}{{ $args = append $args (printf "--sse=%s" .) }}{{ end }}
{{- with .sseKey }}{{ $args = append $args (printf "--sse-key=%s" .) }}{{ end }}
{{- with .compress }}{{ $args = append $args (printf "--compress=%s" .) }}{{ end }}
{{- with .keySecrets }}
{{- if include "fusefs.insecureEnv" $ }}{{ fail "keySecrets of a store needs tls.mode: auto or required" }}{{ end }}
{{- $args = append $args (printf "--encrypt=%s" (first .)) }}
{{- if rest . }}{{ $args = append $args "--rekey" }}{{ end }}
{{- end }}
{{- if .whole }}{{ $args = append $args "--whole" }}{{ end }}
{{- with .role }}{{ $args = append $args (printf "--role=%s" .) }}{{ end }}
{{- with .sts }}{{ $args = append $args (printf "--sts=%s" .) }}{{ end }}
{{- $content := include "fusefs.jobContent" (dict "root" $ "component" "store" "args" $args) }}
---
# Adding a store that is there already changes nothing. The name changes with the content: a Job cannot be updated.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ printf "%s-store-%s" $full .name | trunc 52 | trimSuffix "-" }}-{{ $content | sha256sum | trunc 8 }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "fusefs.labels" (dict "root" $ "component" "store") | nindent 4 }}
spec:
  backoffLimit: {{ $.Values.storeJob.backoffLimit }}
  template:
    metadata:
      labels:
        {{- include "fusefs.podLabels" (dict "root" $ "component" "store" "extra" dict) | nindent 8 }}
    spec:
      {{- include "fusefs.commandPod" $ | nindent 6 }}
      containers:
        - name: store
          {{- include "fusefs.command" (dict "root" $ "args" $args) | nindent 10 }}
      volumes:
        {{- include "fusefs.tokenVolume" $ | nindent 8 }}
{{- end }}
