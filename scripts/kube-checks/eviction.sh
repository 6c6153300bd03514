# Cuts the power of a node whose pod holds a lock, and measures when a standby on another node gets it. Needs a Kubernetes
# cluster without fusefs, and leaves the release installed and the node off.
#
# Usage: scripts/kube eviction NODE COMMAND...
#   COMMAND cuts the power of NODE.
[ $# -ge 2 ] || die "name a node and a command; see scripts/kube eviction --help"
node=$1

contender() { # contender NAME NODE
  kubectl apply -f - <<END
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec:
  nodeName: "$2"
  volumes: [{name: data, persistentVolumeClaim: {claimName: shared}}]
  containers:
    - name: main
      image: "$FUSEFS_KUBE_TOOLBOX"
      command: [flock, /data/lock, sh, -c, "echo leads; sleep 3600"]
      volumeMounts: [{name: data, mountPath: /data}]
END
  kubectl wait "pod/$1" --for=condition=Ready $WAIT
}
leads() { [ "$(kubectl logs "$1")" = leads ]; }

# The servers and the store run elsewhere.
kubectl cordon "$node"
start_s3
install
claim shared
contender holder "$node"
eventually leads holder
contender standby ""
! leads standby || die "both pods have the lock"
begun=$SECONDS
"${@:2}"
eventually leads standby
say "the standby had the lock $((SECONDS - begun)) s after the power cut"
