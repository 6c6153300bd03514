# Checks the node cache: a pod that is scheduled again reads its model with no GET, and the cache goes with its volume. Needs a
# Kubernetes cluster with two nodes and without fusefs, and leaves the release installed.
#
# Usage: scripts/kube cache NODE NODE [HELM OPTION...]
#   FUSEFS_MODEL_MIB     size of the model (default: 2048)
[ $# -ge 2 ] || die "name two nodes; see scripts/kube cache --help"
reader=$1 writer=$2 mib=${FUSEFS_MODEL_MIB:-2048}

schedule() { idle_pod app models "$1"; } # schedule NODE
is_detached() { [ -z "$(kubectl -n fusefs-fuse get pods,volumeattachments -o name)" ]; }
unschedule() { kubectl delete pod app; eventually is_detached; }
plugin() { # plugin NODE COMMAND...
  kubectl -n fusefs exec -c driver \
    "$(kubectl -n fusefs get pod -l app.kubernetes.io/component=csi-node --field-selector "spec.nodeName=$1" -o name)" -- "${@:2}"
}
gets() { plugin "$reader" fusefs stats "$volume" --json | python3 -c 'import json, sys; print(json.load(sys.stdin)["store_reads"]["count"])'; }
read_model() { [ "$(kubectl exec app -- sh -c 'md5sum </data/model')" = "$sum" ] || die "the model has other bytes"; }
has_no_cache() { [ "$(plugin "$1" sh -c 'cd /node-cache/volume-caches && echo *')" = '*' ]; }

start_s3
install --set "nodes.diskCache=$((mib * 5))Mi,nodes.diskCachePath=/var/lib/fusefs-cache" "${@:3}"
CLAIM_SIZE=$((mib * 2))Mi claim models
schedule "$writer"
volume=/run/fusefs/volumes/$(kubectl get pvc models -o jsonpath='{.spec.volumeName}')
sum=$(kubectl exec app -- sh -ec "dd if=/dev/urandom of=/tmp/model bs=1M count=$mib status=none; cp /tmp/model /data; md5sum </tmp/model")
unschedule

schedule "$reader"
read_model
[ "$(gets)" -gt 0 ] || die "the first pod has not used the object store"
say "the first pod needed $(gets) GETs; warm fetches what a slow disk has skipped"
plugin "$reader" fusefs warm "$volume/"
unschedule

schedule "$reader"
read_model
[ "$(gets)" = 0 ] || die "the second pod needed $(gets) GETs"
plugin "$reader" fusefs top "$volume" --json >/dev/null
say "the second pod read $mib MiB with no GET"
unschedule

! has_no_cache "$writer" || die "a cache went before its volume"
kubectl delete pvc models
for node in "$reader" "$writer"; do eventually has_no_cache "$node"; done
say "the caches went with their volume"
