# For FUSEFS_KUBE_VALUES: users that the image does not know, as OpenShift assigns them.
userId: 1000680000
nodes: {runAsUser: 1000690000, runAsGroup: 1000690000}
