{{- if and .Values.csi.enabled .Values.keeper.enabled }}
{{- $full := include "fusefs.fullname" . }}
{{- $v := .Values.keeper }}
{{- $ids := dict "root" $ "component" "keeper" }}
{{- /* Helm 4 waits until all pods are updated, which these never are by themselves. So what a release changes is kept. */}}
{{- $running := and (not $v.upgrade) (lookup "apps/v1" "DaemonSet" .Release.Namespace (printf "%s-keeper" $full)) }}
{{- $image := include "fusefs.image" . }}
{{- with $running }}{{ $image = (first .spec.template.spec.containers).image }}{{ end }}
# Holds a copy of every mount of the node. It has no rights, and uses the network only to vouch for them while the node plugin is down.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $full }}-keeper
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "fusefs.labels" $ids | nindent 4 }}
spec:
  # Keeper, node plugin and those who serve must never be replaced at the same time.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels:
      {{- include "fusefs.selector" $ids | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "fusefs.podLabels" (merge (dict "extra" dict) $ids) | nindent 8 }}
      annotations:
        {{- include "fusefs.staysOnNode" . | nindent 8 }}
    spec:
      serviceAccountName: {{ include "fusefs.hostAccount" . }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- with $running }}
      dnsPolicy: {{ .spec.template.spec.dnsPolicy }}
      {{- end }}
      terminationGracePeriodSeconds: 5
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
        - name: keeper
          image: {{ $image | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [node-keeper, "--socket={{ .Values.nodeStatePath }}/keeper/keeper.sock"]
          env:
            {{- include "fusefs.logEnv" . | nindent 12 }}
          resources:
            {{- toYaml $v.resources | nindent 12 }}
          securityContext:
            {{- include "fusefs.unprivileged" . | nindent 12 }}
          volumeMounts:
            - {name: socket, mountPath: {{ .Values.nodeStatePath }}/keeper}
      volumes:
        # The node plugin gives the directory to the keeper's user.
        - name: socket
          hostPath: {path: {{ .Values.nodeStatePath }}/keeper, type: DirectoryOrCreate}
{{- end }}
