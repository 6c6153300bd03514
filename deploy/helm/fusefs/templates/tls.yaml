{{- $full := include "fusefs.fullname" . }}
{{- if and (has .Values.tls.mode (list "optional" "required")) (not .Values.tls.existingSecret) }}
{{- if not (and .Values.masters.enabled .Values.metanodes.enabled) }}
{{- fail "tls.existingSecret is missing: servers outside of this release have an authority already, so give its ca.crt" }}
{{- end }}
{{- $labels := include "fusefs.labels" (dict "root" $ "component" "tls") }}
{{- if eq (.Values.tls.issuer | default "cert-manager") "helm" }}
{{- $name := include "fusefs.tlsSecret" . }}
{{- $data := (lookup "v1" "Secret" .Release.Namespace $name).data }}
{{- if not $data }}
{{- $ca := genCA "fusefs CA" 3650 }}
{{- $server := genSignedCert "fusefs" nil (list "fusefs") 3650 $ca }}
{{- $data = dict "ca.crt" (b64enc $ca.Cert) "tls.crt" (b64enc $server.Cert) "tls.key" (b64enc $server.Key) }}
{{- end }}
# Made by the first installation and kept by upgrades. The CA's key is not stored.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- $labels | nindent 4 }}
type: kubernetes.io/tls
data:
  {{- toYaml $data | nindent 2 }}
{{- else }}
# cert-manager makes an authority for this release, and a certificate for the servers, and renews both.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $full }}-self
  namespace: {{ .Release.Namespace }}
  labels:
    {{- $labels | nindent 4 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $full }}-ca
  namespace: {{ .Release.Namespace }}
  labels:
    {{- $labels | nindent 4 }}
spec:
  isCA: true
  commonName: fusefs CA
  secretName: {{ $full }}-ca
  duration: 87600h
  # With the same key the next certificate speaks for what this one has signed.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {name: {{ $full }}-self, kind: Issuer}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $full }}-ca
  namespace: {{ .Release.Namespace }}
  labels:
    {{- $labels | nindent 4 }}
spec:
  ca: {secretName: {{ $full }}-ca}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $full }}-tls
  namespace: {{ .Release.Namespace }}
  labels:
    {{- $labels | nindent 4 }}
spec:
  # Clients look for this name at each address.
  dnsNames: [fusefs]
  secretName: {{ include "fusefs.tlsSecret" . }}
  duration: 2160h
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  usages: [digital signature, server auth]
  issuerRef: {name: {{ $full }}-ca, kind: Issuer}
{{- end }}
{{- end }}
