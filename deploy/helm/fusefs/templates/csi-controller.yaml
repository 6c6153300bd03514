{{- if .Values.csi.enabled }}
{{- $full := include "fusefs.fullname" . }}
{{- $v := .Values.csi.controller }}
{{- $ids := dict "root" $ "component" "csi-controller" }}
{{- $elect := list "--leader-election" (printf "--leader-election-namespace=%s" .Release.Namespace) }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $full }}-csi-controller
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "fusefs.labels" $ids | nindent 4 }}
  {{- with $v.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  replicas: {{ $v.replicas }}
  selector:
    matchLabels:
      {{- include "fusefs.selector" $ids | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "fusefs.podLabels" (merge (dict "extra" $v.podLabels) $ids) | nindent 8 }}
      annotations:
        kubectl.kubernetes.io/default-container: driver
        {{- with $v.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ $full }}-csi-controller
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- include "fusefs.pullSecrets" . | nindent 6 }}
      {{- include "fusefs.placement" $v | nindent 6 }}
      {{- include "fusefs.spread" (merge (dict "affinity" $v.affinity) $ids) | nindent 6 }}
      # One user for all: the socket lets only its owner connect.
      securityContext:
        {{- include "fusefs.podUser" . | nindent 8 }}
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: driver
          image: {{ include "fusefs.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - csi
            - --mode=controller
            - --endpoint=unix:///csi/csi.sock
            {{- if eq (include "fusefs.caPublisher" .) "csi-controller" }}
            - --ca-config-map={{ $full }}-ca
            {{- end }}
            {{- with .Values.csi.capacityPool }}
            - --capacity-pool={{ . }}
            {{- end }}
            {{- if and .Values.metanodes.enabled (lt (int .Values.metanodes.replicas) 3) }}
            - --replicas={{ int .Values.metanodes.replicas }}
            {{- end }}
            {{- if .Values.podMonitor.enabled }}
            - --metrics-port={{ include "fusefs.metricsPort" . }}
            {{- end }}
            {{- if eq .Values.runtime "pod" }}
            - --runtime=pod
            - --fuse-namespace={{ .Values.fuse.namespace }}
            - --fuse-image={{ include "fusefs.image" . }}
            - --fuse-image-pull-policy={{ .Values.image.pullPolicy }}
            - --fuse-generation={{ int64 .Values.fuse.generation | default .Release.Revision }}
            - --node-plugins={{ .Release.Namespace }}/{{ $full }}-csi-node
            - --fuse-priority-class={{ include "fusefs.fusePriorityClass" . }}
            - --fuse-memory={{ .Values.fuse.memory }}
            - --fuse-memory-request={{ .Values.fuse.memoryRequest }}
            {{- with .Values.fuse.diskCache }}
            - --fuse-disk-cache={{ . }}
            {{- end }}
            - --fuse-cpu-request={{ .Values.fuse.cpuRequest }}
            {{- with include "fusefs.userId" . }}
            - --fuse-user={{ . }}
            {{- end }}
            {{- with include "fusefs.seLinuxType" . }}
            - --fuse-selinux-type={{ . }}
            {{- end }}
            {{- range .Values.fuse.env }}
            - {{ printf "--fuse-env=%s=%s" .name .value | replace "$" "$$" | quote }}
            {{- end }}
            {{- if .Values.imagePullSecrets }}
            {{- $secrets := list }}
            {{- range .Values.imagePullSecrets }}{{ $secrets = append $secrets .name }}{{ end }}
            - --fuse-image-pull-secrets={{ join "," $secrets }}
            {{- end }}
            {{- else }}
            - --lease-namespace={{ .Release.Namespace }}
            {{- end }}
            - --forgotten-after={{ int $v.forgotten.afterHours }}
            {{- if $v.forgotten.remove }}
            - --remove-forgotten
            {{- end }}
            {{- range $v.extraArgs }}
            - {{ . | quote }}
            {{- end }}
          env:
            {{- include "fusefs.logEnv" . | nindent 12 }}
            {{- include "fusefs.clusterEnv" . | nindent 12 }}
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
            {{- include "fusefs.unprivileged" . | nindent 12 }}
          volumeMounts:
            - {name: csi, mountPath: /csi}
            {{- include "fusefs.tokenMount" . | nindent 12 }}
            {{- include "fusefs.apiMount" . | nindent 12 }}
        {{- /* At their own 5 calls a second, 200 claims wait minutes for the sidecars. And 100 new volumes at a time would
        slow down those in use. */}}
        {{- $pace := list "--kube-api-qps=20" "--kube-api-burst=40" }}
        {{- $provision := concat (list "--timeout=120s" "--extra-create-metadata" "--worker-threads=16") $pace $elect }}
        {{- if .Values.csi.driver.storageCapacity }}
        {{- $provision = concat $provision (list "--enable-capacity" "--capacity-ownerref-level=2") }}
        {{- end }}
        - name: provisioner
          {{- include "fusefs.sidecar" (dict "root" $ "name" "provisioner" "args" $provision) | nindent 10 }}
          {{- if .Values.csi.driver.storageCapacity }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          {{- end }}
          volumeMounts:
            - {name: csi, mountPath: /csi}
            {{- include "fusefs.apiMount" . | nindent 12 }}
        - name: attacher
          {{- include "fusefs.sidecar" (dict "root" $ "name" "attacher" "args" (concat (list "--timeout=60s") $pace $elect)) | nindent 10 }}
          volumeMounts:
            - {name: csi, mountPath: /csi}
            {{- include "fusefs.apiMount" . | nindent 12 }}
        # Volumes grow while they are in use, so the resizer need not know which pods use them.
        - name: resizer
          {{- include "fusefs.sidecar" (dict "root" $ "name" "resizer" "args" (concat (list "--timeout=60s" "--handle-volume-inuse-error=false") $elect)) | nindent 10 }}
          volumeMounts:
            - {name: csi, mountPath: /csi}
            {{- include "fusefs.apiMount" . | nindent 12 }}
        {{- if include "fusefs.snapshots" . }}
        - name: snapshotter
          {{- include "fusefs.sidecar" (dict "root" $ "name" "snapshotter" "args" (concat (list "--timeout=120s" "--feature-gates=CSIVolumeGroupSnapshot=false") $elect)) | nindent 10 }}
          volumeMounts:
            - {name: csi, mountPath: /csi}
            {{- include "fusefs.apiMount" . | nindent 12 }}
        {{- end }}
        - name: livenessprobe
          {{- include "fusefs.sidecar" (dict "root" $ "name" "livenessprobe" "args" (list "--health-port=9808" "--probe-timeout=9s")) | nindent 10 }}
          volumeMounts:
            - {name: csi, mountPath: /csi}
      volumes:
        - name: csi
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        {{- include "fusefs.tokenVolume" . | nindent 8 }}
        {{- include "fusefs.apiVolume" . | nindent 8 }}
{{- if $v.pdb.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $full }}-csi-controller
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "fusefs.labels" $ids | nindent 4 }}
spec:
  maxUnavailable: {{ $v.pdb.maxUnavailable }}
  selector:
    matchLabels:
      {{- include "fusefs.selector" $ids | nindent 6 }}
{{- end }}
{{- end }}
