# FUSEFS_KUBE_VALUES for a cluster of two nodes without a default StorageClass. A server loses its data with its pod.
masters: {storage: {type: emptyDir}}
metanodes: {storage: {type: emptyDir}, failureDomainField: metadata.name}
