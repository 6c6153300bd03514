{{- if and .Values.masters.enabled .Values.masters.join (gt (int .Values.masters.replicas) 1) }}
{{- $full := include "fusefs.fullname" . }}
{{- $all := splitList "," (include "fusefs.addresses" (dict "root" . "role" "master" "values" .Values.masters)) }}
{{- $content := include "fusefs.jobContent" (dict "root" $ "component" "masters" "args" $all) }}
# Takes in the masters that are none yet, one after the other. The first one is: it was there before the others. The name changes with the
# content: a Job cannot be updated.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ printf "%s-masters" $full | trunc 52 | trimSuffix "-" }}-{{ $content | sha256sum | trunc 8 }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "fusefs.labels" (dict "root" $ "component" "masters") | nindent 4 }}
spec:
  backoffLimit: {{ .Values.storeJob.backoffLimit }}
  template:
    metadata:
      labels:
        {{- include "fusefs.podLabels" (dict "root" $ "component" "masters" "extra" dict) | nindent 8 }}
    spec:
      {{- include "fusefs.commandPod" . | nindent 6 }}
      initContainers:
        {{- range $i, $address := initial (rest $all) }}
        - name: master-{{ add1 $i }}
          {{- include "fusefs.command" (dict "root" $ "args" (list "master" "add" $address)) | nindent 10 }}
        {{- end }}
      containers:
        - name: master-{{ sub (len $all) 1 }}
          {{- include "fusefs.command" (dict "root" $ "args" (list "master" "add" (last $all))) | nindent 10 }}
      volumes:
        {{- include "fusefs.tokenVolume" . | nindent 8 }}
{{- end }}
