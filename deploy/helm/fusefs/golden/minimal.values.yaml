# One node, one of everything.
token: {existingSecret: fusefs-token}
masters:
  replicas: 1
  storage: {size: 1Gi}
  resources: {requests: {cpu: 10m, memory: 64Mi}}
  pdb: {enabled: false}
metanodes:
  replicas: 1
  storage: {size: 5Gi, storageClassName: standard}
  resources: {requests: {cpu: 10m, memory: 128Mi}}
  pdb: {enabled: false}
csi:
  controller: {replicas: 1, pdb: {enabled: false}}
quota: {enabled: false}
networkPolicy: {enabled: false}
storageClasses:
  - name: fusefs
    default: true
    reclaimPolicy: Retain
