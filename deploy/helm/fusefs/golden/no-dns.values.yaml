# No DNS, no registry, no default StorageClass: fixed ClusterIPs, local images, directories of the nodes.
fullnameOverride: fs
image: {repository: fusefs, tag: dev, pullPolicy: Never}
token: {value: not-a-secret-not-a-secret}
masters:
  clusterIPs: [10.96.0.51, 10.96.0.52, 10.96.0.53]
  storage:
    type: hostPath
    size: 5Gi
    hostPaths:
      - {node: n1, path: /var/lib/fusefs/master-0}
      - {node: n2, path: /var/lib/fusefs/master-1}
      - {node: n1, path: /var/lib/fusefs/master-2}
metanodes:
  clusterIPs: ["fd00:96::61", "fd00:96::62", "fd00:96::63"]
  listen: "[::]"
  storage: {type: emptyDir}
tls: {insecureStores: true}
stores:
  - name: main
    url: http://10.96.0.70:7070/fusefs
    accessKey: rootkey
    secretKey: rootsecret
