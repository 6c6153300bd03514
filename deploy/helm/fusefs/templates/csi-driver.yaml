{{- if .Values.csi.enabled }}
{{- if and .Values.csi.driver.storageCapacity (not .Values.csi.capacityPool) }}
{{- fail "csi.driver.storageCapacity needs csi.capacityPool" }}
{{- end }}
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.fusefs.io
  labels:
    {{- include "fusefs.labels" (dict "root" $ "component" "csi") | nindent 4 }}
spec:
  attachRequired: true
  podInfoOnMount: true
  fsGroupPolicy: {{ .Values.csi.driver.fsGroupPolicy }}
  volumeLifecycleModes: [Persistent]
  storageCapacity: {{ .Values.csi.driver.storageCapacity }}
  seLinuxMount: {{ .Values.csi.driver.seLinuxMount }}
  requiresRepublish: false
{{- $classes := .Values.storageClasses | default list }}
{{- /* An upgrade with --reuse-values lacks this key. */}}
{{- $single := .Values.singleNodeStorageClass | default dict }}
{{- if $single.enabled }}
{{- $name := $single.name | default "fusefs-single-node" }}
{{- range $classes }}
{{- if eq .name $name }}{{ fail "singleNodeStorageClass.name is also the name of one of storageClasses" }}{{ end }}
{{- end }}
{{- $class := omit (first $classes | default dict) "name" "default" "annotations" "parameters" }}
{{- $parameters := merge (dict "close" "journal" "localLocks" "true") ((first $classes | default dict).parameters | default dict) }}
{{- $classes = append $classes (set (set $class "name" $name) "parameters" $parameters) }}
{{- end }}
{{- range $classes }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ .name }}
  labels:
    {{- include "fusefs.labels" (dict "root" $ "component" "csi") | nindent 4 }}
  {{- $annotations := .annotations | default dict }}
  {{- if .default }}{{ $annotations = merge (dict "storageclass.kubernetes.io/is-default-class" "true") $annotations }}{{ end }}
  {{- with $annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
provisioner: csi.fusefs.io
reclaimPolicy: {{ .reclaimPolicy | default "Delete" }}
volumeBindingMode: {{ .volumeBindingMode | default "Immediate" }}
allowVolumeExpansion: {{ ternary true .allowVolumeExpansion (kindIs "invalid" .allowVolumeExpansion) }}
{{- with .parameters }}
parameters:
  {{- range $k, $v := . }}
  {{ $k }}: {{ ternary $v (int64 $v | toString) (kindIs "string" $v) | quote }}
  {{- end }}
{{- end }}
{{- with .mountOptions }}
mountOptions:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}
