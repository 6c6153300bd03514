# Encrypted from the first start, with certificates by cert-manager.
token: {existingSecret: fusefs-token}
tls: {mode: required}
podMonitor: {enabled: true, token: not-a-secret-not-a-secret}
networkPolicy: {clients: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]}
stores:
  - {name: main, url: "https://minio.example.com/bucket", existingSecret: s3, caField: ca.crt}
