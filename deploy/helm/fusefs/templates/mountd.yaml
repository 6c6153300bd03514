{{- if and .Values.csi.enabled (eq .Values.runtime "mountd") }}
{{- $full := include "fusefs.fullname" . }}
{{- $v := .Values.mountd }}
{{- $hosts := printf "%s/hosts" .Values.nodeStatePath }}
{{- $ids := dict "root" $ "component" "mountd" }}
# Serves the volumes of its node, which the node plugin mounts and hands over. It has no right and no token of its own.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $full }}-mountd
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "fusefs.labels" $ids | nindent 4 }}
  {{- with $v.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  updateStrategy:
    {{- toYaml $v.updateStrategy | nindent 4 }}
  selector:
    matchLabels:
      {{- include "fusefs.selector" $ids | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "fusefs.podLabels" (merge (dict "extra" $v.podLabels) $ids) | nindent 8 }}
      annotations:
        {{- include "fusefs.staysOnNode" . | nindent 8 }}
        {{- with $v.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ include "fusefs.hostAccount" . }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ $v.terminationGracePeriodSeconds }}
      {{- include "fusefs.pullSecrets" . | nindent 6 }}
      {{- include "fusefs.placement" .Values.nodes | nindent 6 }}
      {{- with .Values.nodes.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: {{ int64 .Values.nodes.runAsUser }}
        runAsGroup: {{ int64 .Values.nodes.runAsGroup }}
        seccompProfile: {type: RuntimeDefault}
        {{- include "fusefs.seLinuxOptions" . | nindent 8 }}
      containers:
        - name: mountd
          image: {{ include "fusefs.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - mountd
            - --hosts={{ $hosts }}
            {{- range $v.extraArgs }}
            - {{ . | quote }}
            {{- end }}
          env:
            {{- include "fusefs.logEnv" . | nindent 12 }}
            {{- with $v.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          resources:
            {{- toYaml $v.resources | nindent 12 }}
          securityContext:
            {{- include "fusefs.unprivileged" . | nindent 12 }}
          volumeMounts:
            - {name: hosts, mountPath: {{ $hosts }}}
            - {name: tmp, mountPath: /tmp}
      volumes:
        # The node plugin fills it: a directory per volume, for the user above.
        - name: hosts
          hostPath: {path: {{ $hosts }}, type: DirectoryOrCreate}
        - name: tmp
          emptyDir: {medium: Memory, sizeLimit: 8Mi}
{{- end }}
