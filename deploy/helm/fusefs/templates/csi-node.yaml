{{- if .Values.csi.enabled }}
{{- $full := include "fusefs.fullname" . }}
{{- $v := .Values.csi.node }}
{{- $state := .Values.nodeStatePath }}
{{- $kubelet := trimSuffix "/" .Values.kubeletPath }}
{{- $ids := dict "root" $ "component" "csi-node" }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $full }}-csi-node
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
        kubectl.kubernetes.io/default-container: driver
        {{- include "fusefs.staysOnNode" . | nindent 8 }}
        {{- with $v.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ $full }}-csi-node
      automountServiceAccountToken: false
      enableServiceLinks: false
      # FUSE requests carry the process ids of the mounter's namespace; without the node's they would all be 0.
      hostPID: true
      terminationGracePeriodSeconds: {{ $v.terminationGracePeriodSeconds }}
      {{- include "fusefs.pullSecrets" . | nindent 6 }}
      {{- include "fusefs.placement" .Values.nodes | nindent 6 }}
      {{- with .Values.nodes.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      # The driver's socket and kubelet's directories are root's.
      securityContext:
        runAsUser: 0
        runAsGroup: 0
        seccompProfile: {type: RuntimeDefault}
        {{- include "fusefs.seLinuxOptions" . | nindent 8 }}
      containers:
        - name: driver
          image: {{ include "fusefs.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - csi
            - --mode=node
            - --endpoint=unix:///csi/csi.sock
            - --state-dir={{ $state }}
            - --unstage-timeout={{ int $v.unstageTimeoutSeconds }}
            {{- with int $v.maxVolumes }}
            - --max-volumes={{ . }}
            {{- end }}
            {{- if $v.topology }}
            {{- $pairs := list }}
            {{- range $k, $t := $v.topology }}{{ $pairs = append $pairs (printf "%s=%s" $k $t) }}{{ end }}
            - --topology={{ join "," $pairs }}
            {{- end }}
            - --runtime={{ .Values.runtime }}
            {{- if eq .Values.runtime "pod" }}
            - --kubelet-dir={{ $kubelet }}
            - --fuse-namespace={{ .Values.fuse.namespace }}
            - --fuse-memory-request={{ .Values.fuse.memoryRequest }}
            {{- else }}
            - --hosts-dir={{ $state }}/hosts
            {{- end }}
            - --host-user={{ int64 .Values.nodes.runAsUser }}:{{ int64 .Values.nodes.runAsGroup }}
            {{- with .Values.nodes.diskCache }}
            - --node-cache={{ . }}
            {{- end }}
            {{- if .Values.nodes.diskCachePath }}
            - --node-cache-dir=/node-cache
            {{- end }}
            {{- if .Values.keeper.enabled }}
            - --keeper-socket={{ $state }}/keeper/keeper.sock
            {{- end }}
            {{- if .Values.podMonitor.enabled }}
            - --metrics-port={{ include "fusefs.metricsPort" . }}
            {{- end }}
            {{- range $v.extraArgs }}
            - {{ . | quote }}
            {{- end }}
          env:
            {{- include "fusefs.logEnv" . | nindent 12 }}
            {{- include "fusefs.clusterEnv" . | nindent 12 }}
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            {{- with $v.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: healthz, containerPort: 9808, protocol: TCP}
            {{- include "fusefs.metricsContainerPort" . | nindent 12 }}
          # Patient: a driver that is only slow on a busy node gets no faster by a restart.
          livenessProbe:
            httpGet: {path: /healthz, port: healthz}
            initialDelaySeconds: 10
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          resources:
            {{- toYaml $v.resources | nindent 12 }}
          securityContext:
            # Mounts that the node and other pods are to see need it.
            privileged: true
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: csi, mountPath: /csi}
            - {name: kubelet, mountPath: {{ $kubelet }}, mountPropagation: Bidirectional}
            - {name: state, mountPath: {{ $state }}}
            {{- if .Values.nodes.diskCachePath }}
            - {name: cache, mountPath: /node-cache}
            {{- end }}
            - {name: run, mountPath: /run/fusefs}
            - {name: tmp, mountPath: /tmp}
            {{- include "fusefs.tokenMount" . | nindent 12 }}
            {{- include "fusefs.apiMount" . | nindent 12 }}
        {{- $register := list (printf "--kubelet-registration-path=%s/plugins/csi.fusefs.io/csi.sock" $kubelet) }}
        {{- if $v.registrarProbe }}{{ $register = append $register "--http-endpoint=:9809" }}{{ end }}
        - name: registrar
          {{- include "fusefs.sidecar" (dict "root" $ "name" "registrar" "args" $register) | nindent 10 }}
          {{- if $v.registrarProbe }}
          ports:
            - {name: registrar, containerPort: 9809, protocol: TCP}
          livenessProbe:
            httpGet: {path: /healthz, port: registrar}
            initialDelaySeconds: 10
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 5
          {{- end }}
          volumeMounts:
            - {name: csi, mountPath: /csi}
            - {name: registration, mountPath: /registration}
        - name: livenessprobe
          {{- include "fusefs.sidecar" (dict "root" $ "name" "livenessprobe" "args" (list "--health-port=9808" "--probe-timeout=9s")) | nindent 10 }}
          volumeMounts:
            - {name: csi, mountPath: /csi}
      volumes:
        - name: csi
          hostPath: {path: {{ $kubelet }}/plugins/csi.fusefs.io, type: DirectoryOrCreate}
        - name: registration
          hostPath: {path: {{ $kubelet }}/plugins_registry, type: DirectoryOrCreate}
        - name: kubelet
          hostPath: {path: {{ $kubelet }}, type: Directory}
        - name: state
          hostPath: {path: {{ $state }}, type: DirectoryOrCreate}
        {{- with .Values.nodes.diskCachePath }}
        - name: cache
          hostPath: {path: {{ quote . }}, type: DirectoryOrCreate}
        {{- end }}
        - name: run
          emptyDir: {medium: Memory, sizeLimit: 8Mi}
        - name: tmp
          emptyDir: {medium: Memory, sizeLimit: 8Mi}
        {{- include "fusefs.nodeTokenVolume" . | nindent 8 }}
        {{- include "fusefs.apiVolume" . | nindent 8 }}
{{- end }}
