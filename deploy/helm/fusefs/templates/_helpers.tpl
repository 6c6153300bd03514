{{- define "fusefs.fullname" -}}
{{- if .Values.fullnameOverride }}{{ .Values.fullnameOverride | trunc 40 | trimSuffix "-" }}
{{- else }}{{- $name := default .Chart.Name .Values.nameOverride }}
{{- if contains $name .Release.Name }}{{ .Release.Name | trunc 40 | trimSuffix "-" }}
{{- else }}{{ printf "%s-%s" .Release.Name $name | trunc 40 | trimSuffix "-" }}{{ end }}{{ end }}
{{- end }}

{{/* Labels that selectors use: (dict "root" $ "component" "master"). */}}
{{- define "fusefs.selector" -}}
app.kubernetes.io/name: {{ default .root.Chart.Name .root.Values.nameOverride | trunc 63 | trimSuffix "-" }}
app.kubernetes.io/instance: {{ .root.Release.Name }}
app.kubernetes.io/component: {{ .component }}
{{- end }}

{{/* Labels of an object: (dict "root" $ "component" "master"). */}}
{{- define "fusefs.labels" -}}
{{ include "fusefs.selector" . }}
app.kubernetes.io/version: {{ .root.Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .root.Release.Service }}
app.kubernetes.io/part-of: fusefs
helm.sh/chart: {{ printf "%s-%s" .root.Chart.Name .root.Chart.Version | replace "+" "_" }}
{{- with .root.Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* Labels of pods: as objects, without what changes with every chart version. */}}
{{- define "fusefs.podLabels" -}}
{{ include "fusefs.selector" . }}
app.kubernetes.io/part-of: fusefs
{{- with .root.Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- with .extra }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* An image reference: (dict "image" .Values.image "tag" default). */}}
{{- define "fusefs.imageOf" -}}
{{- if .image.digest }}{{ .image.repository }}@{{ .image.digest }}
{{- else }}{{ .image.repository }}:{{ .image.tag | default .tag }}{{ end }}
{{- end }}

{{- define "fusefs.image" -}}
{{ include "fusefs.imageOf" (dict "image" .Values.image "tag" .Chart.AppVersion) }}
{{- end }}

{{- define "fusefs.tokenSecret" -}}
{{ .Values.token.existingSecret | default (printf "%s-token" (include "fusefs.fullname" .)) }}
{{- end }}

{{- define "fusefs.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (printf "%s-tls" (include "fusefs.fullname" .)) }}
{{- end }}

{{/* Who publishes the token's CA in the ConfigMap NAME-ca: master, csi-controller, or nobody. */}}
{{- define "fusefs.caPublisher" -}}
{{- if eq .Values.tls.mode "auto" }}
{{- if .Values.masters.enabled }}master{{ else if .Values.csi.enabled }}csi-controller{{ end }}
{{- end }}
{{- end }}

{{- define "fusefs.mastersUseApi" -}}
{{- if or (include "fusefs.mastersCheckNodes" .) (eq (include "fusefs.caPublisher" .) "master") }}true{{ end }}
{{- end }}

{{/* Whether plain text is wanted. */}}
{{- define "fusefs.insecureEnv" -}}
{{- if has .Values.tls.mode (list "plain" "optional") }}
- {name: FUSEFS_INSECURE, value: "true"}
{{- end }}
{{- end }}

{{/* Addresses that others dial, separated by commas: (dict "root" $ "role" "master" "values" .Values.masters). */}}
{{- define "fusefs.addresses" -}}
{{- $full := include "fusefs.fullname" .root }}
{{- $role := .role }}{{ $port := .values.port }}{{ $root := .root }}
{{- $out := list }}
{{- if .values.clusterIPs }}
{{- range .values.clusterIPs }}{{ $out = append $out (include "fusefs.hostPort" (dict "host" . "port" $port)) }}{{ end }}
{{- else }}
{{- range $i := until (int .values.replicas) }}
{{- $out = append $out (printf "%s-%s-%d.%s-%s.%s.svc.%s:%d" $full $role $i $full $role $root.Release.Namespace $root.Values.clusterDomain (int $port)) }}
{{- end }}
{{- end }}
{{- join "," $out }}
{{- end }}

{{- define "fusefs.hostPort" -}}
{{- if contains ":" .host }}[{{ .host }}]{{ else }}{{ .host }}{{ end }}:{{ int .port }}
{{- end }}

{{/* The masters as every client dials them. */}}
{{- define "fusefs.masters" -}}
{{- if .Values.masters.addresses }}{{ join "," .Values.masters.addresses }}
{{- else if .Values.masters.enabled }}{{ include "fusefs.addresses" (dict "root" . "role" "master" "values" .Values.masters) }}
{{- else }}{{ fail "masters.addresses is required when masters.enabled is false" }}{{ end }}
{{- end }}

{{/* For the pods that hold mounts. The cluster autoscaler evicts pods of DaemonSets together with all others, and a mount that loses
its holders takes the last writes of its applications with it. */}}
{{- define "fusefs.staysOnNode" -}}
cluster-autoscaler.kubernetes.io/enable-ds-eviction: "false"
{{- end }}

{{/* Priority class of fuse pods: as given, or the chart's own. */}}
{{- define "fusefs.fusePriorityClass" -}}
{{ .Values.fuse.priorityClassName | default (printf "%s-fuse" (include "fusefs.fullname" .)) }}
{{- end }}

{{- define "fusefs.logEnv" -}}
- {name: FUSEFS_LOG, value: {{ .Values.log.filter | quote }}}
{{- if .Values.log.json }}
- {name: FUSEFS_LOG_JSON, value: "true"}
{{- end }}
{{- end }}

{{- define "fusefs.clusterEnv" -}}
- {name: FUSEFS_MASTER, value: {{ include "fusefs.masters" . | quote }}}
- {name: FUSEFS_TOKEN_FILE, value: /etc/fusefs/token/token}
{{- include "fusefs.insecureEnv" . }}
{{- end }}

{{- define "fusefs.tokenMount" -}}
- {name: token, mountPath: /etc/fusefs/token, readOnly: true}
{{- end }}

{{/* The token, and beside it what the pod needs for TLS: (dict "root" $ "files" (list "ca.crt")). */}}
{{- define "fusefs.secretsVolume" -}}
- name: token
{{- if has .root.Values.tls.mode (list "optional" "required") }}
  projected:
    defaultMode: 288 # 0440
    sources:
      - secret: {name: {{ include "fusefs.tokenSecret" .root }}, items: [{key: {{ .root.Values.token.key }}, path: token}]}
      - secret:
          name: {{ include "fusefs.tlsSecret" .root }}
          items:
            {{- range .files }}
            - {key: {{ . }}, path: {{ . }}}
            {{- end }}
{{- else }}
  secret:
    secretName: {{ include "fusefs.tokenSecret" .root }}
    defaultMode: 288 # 0440
    items: [{key: {{ .root.Values.token.key }}, path: token}]
{{- end }}
{{- end }}
{{- define "fusefs.tokenVolume" -}}
{{ include "fusefs.secretsVolume" (dict "root" . "files" (list "ca.crt")) }}
{{- end }}

{{/* Whether the masters of the chart check the ServiceAccount tokens of node plugins. */}}
{{- define "fusefs.mastersCheckNodes" -}}
{{- $ownPlugins := and .Values.csi.enabled (eq .Values.nodes.credential "auto") }}
{{- if and .Values.masters.enabled (or $ownPlugins (eq .Values.nodes.credential "serviceAccount")) }}true{{ end }}
{{- end }}

{{/* What node plugins show: cluster or serviceAccount. An upgrade replaces masters and plugins at the same time, so with `auto` plugins
follow one upgrade after the masters have learnt to check them. */}}
{{- define "fusefs.nodeCredential" -}}
{{- if ne .Values.nodes.credential "auto" }}{{ .Values.nodes.credential }}
{{- else if not .Values.masters.enabled }}cluster
{{- else }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-master" (include "fusefs.fullname" .)) }}
{{- if and $running (not (toJson $running.spec | contains "FUSEFS_NODE_ACCOUNT")) }}cluster{{ else }}serviceAccount{{ end }}
{{- end }}
{{- end }}

{{/* What the node plugin has in place of the token: a token by which masters see the node that its pod runs on. */}}
{{- define "fusefs.nodeTokenVolume" -}}
- name: token
  projected:
    defaultMode: 288 # 0440
    sources:
      {{- if eq (include "fusefs.nodeCredential" .) "cluster" }}
      - secret: {name: {{ include "fusefs.tokenSecret" . }}, items: [{key: {{ .Values.token.key }}, path: token}]}
      {{- else }}
      - serviceAccountToken: {path: token, audience: csi.fusefs.io, expirationSeconds: 3607}
      {{- end }}
      {{- if has .Values.tls.mode (list "optional" "required") }}
      - secret: {name: {{ include "fusefs.tlsSecret" . }}, items: [{key: ca.crt, path: ca.crt}]}
      {{- else if and (eq .Values.tls.mode "auto") (or .Values.masters.enabled (ne (include "fusefs.nodeCredential" .) "cluster")) }}
      # The pod starts when the CA has been published.
      - configMap: {name: {{ include "fusefs.fullname" . }}-ca, items: [{key: ca.crt, path: ca.crt}]}
      {{- end }}
{{- end }}

{{/* Whether monitoring has a token of its own. Tools that render without a cluster would make another random one each time. They have
token.existingSecret, and go on with the cluster token until podMonitor.token is given. */}}
{{- define "fusefs.ownMetricsToken" -}}
{{- if and .Values.podMonitor.enabled (or .Values.podMonitor.token (not .Values.token.existingSecret)) }}true{{ end }}
{{- end }}

{{/* Access to the API server for single containers of a pod without automounted token. */}}
{{- define "fusefs.apiMount" -}}
- {name: api, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
{{- end }}
{{- define "fusefs.apiVolume" -}}
- name: api
  projected:
    defaultMode: 292 # 0444
    sources:
      - serviceAccountToken: {path: token, expirationSeconds: 3607}
      - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
      - downwardAPI: {items: [{path: namespace, fieldRef: {apiVersion: v1, fieldPath: metadata.namespace}}]}
{{- end }}

{{/* Where controller and node plugin show their metrics, when something reads them. */}}
{{- define "fusefs.metricsPort" -}}9810{{- end }}
{{- define "fusefs.metricsContainerPort" -}}
{{- if .Values.podMonitor.enabled }}
- {name: metrics, containerPort: {{ include "fusefs.metricsPort" . }}, protocol: TCP}
{{- end }}
{{- end }}

{{/* A container without any right. */}}
{{- define "fusefs.unprivileged" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL]}
{{- end }}

{{- define "fusefs.pullSecrets" -}}
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* Placement of a pod: values with nodeSelector, tolerations, affinity, priorityClassName. */}}
{{- define "fusefs.placement" -}}
{{- with .priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
{{- with .nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .topologySpreadConstraints }}
topologySpreadConstraints:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* Affinity as given, or where possible: not two of a component on one node, and fewer in one zone. */}}
{{- define "fusefs.spread" -}}
affinity:
{{- if .affinity }}
  {{- toYaml .affinity | nindent 2 }}
{{- else }}
  podAntiAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm:
          topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels:
              {{- include "fusefs.selector" . | nindent 14 }}
      - weight: 50
        podAffinityTerm:
          topologyKey: topology.kubernetes.io/zone
          labelSelector:
            matchLabels:
              {{- include "fusefs.selector" . | nindent 14 }}
{{- end }}
{{- end }}

{{/* A sidecar: (dict "root" $ "name" "provisioner" "args" list). */}}
{{- define "fusefs.sidecar" -}}
{{- $s := get .root.Values.csi.sidecars .name }}
image: {{ include "fusefs.imageOf" (dict "image" $s.image "tag" "") | quote }}
imagePullPolicy: {{ $s.image.pullPolicy }}
args:
  - --csi-address=/csi/csi.sock
  - --v=2
  {{- range concat .args $s.extraArgs }}
  - {{ . | quote }}
  {{- end }}
resources:
  {{- toYaml $s.resources | nindent 2 }}
securityContext:
  {{- include "fusefs.unprivileged" . | nindent 2 }}
{{- end }}

{{/* Non-empty if the controller serves VolumeSnapshots. Its sidecar does not start without their CRDs. */}}
{{- define "fusefs.snapshots" -}}
{{- $mode := toString .Values.csi.snapshots }}
{{- if and .Values.csi.sidecars.snapshotter (or (eq $mode "true") (and (eq $mode "auto") (.Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1"))) }}yes{{ end }}
{{- end }}

{{/* The pod of a Job that gives the masters a command. */}}
{{- define "fusefs.commandPod" -}}
serviceAccountName: {{ include "fusefs.fullname" . }}-server
automountServiceAccountToken: false
enableServiceLinks: false
restartPolicy: OnFailure
{{- include "fusefs.pullSecrets" . | nindent 0 }}
securityContext:
  {{- include "fusefs.podUser" . | nindent 2 }}
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{/* Its container: (dict "root" $ "args" list). */}}
{{- define "fusefs.command" -}}
image: {{ include "fusefs.image" .root | quote }}
imagePullPolicy: {{ .root.Values.image.pullPolicy }}
args:
  {{- toYaml .args | nindent 2 }}
env:
  {{- include "fusefs.clusterEnv" .root | nindent 2 }}
resources:
  {{- toYaml .root.Values.storeJob.resources | nindent 2 }}
securityContext:
  {{- include "fusefs.unprivileged" .root | nindent 2 }}
volumeMounts:
  {{- include "fusefs.tokenMount" .root | nindent 2 }}
{{- end }}

{{/* All that the pod template of a Job is made from. The template is immutable, so its hash is in the Job's name. */}}
{{- define "fusefs.jobContent" -}}
{{ include "fusefs.podLabels" (dict "root" .root "component" .component "extra" dict) }}
{{ include "fusefs.commandPod" .root }}
{{ include "fusefs.command" (dict "root" .root "args" .args) }}
{{ include "fusefs.tokenVolume" .root }}
{{- end }}
