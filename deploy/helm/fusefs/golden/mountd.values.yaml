# One unprivileged DaemonSet serves instead of fuse pods; a store with a Secret of the user.
runtime: mountd
nodes: {credential: cluster, diskCache: 50Gi}
token: {existingSecret: fusefs-token}
kubeletPath: /var/lib/k0s/kubelet
stores:
  - name: main
    url: https://s3.example.com/bucket/prefix
    region: eu-central-1
    existingSecret: s3-main
    accessKeyField: AWS_ACCESS_KEY_ID
    secretKeyField: AWS_SECRET_ACCESS_KEY
