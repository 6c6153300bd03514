# Checks docs/operations/import.md on a cluster of two nodes without fusefs, and leaves the release installed: a claim of an importing
# StorageClass serves a Parquet data set to a pod on each node.
#
# Usage: scripts/kube import
#   FUSEFS_KUBE_DUCKDB_IMAGE   image with duckdb, bash, sleep, rm and curl
need_variables FUSEFS_KUBE_DUCKDB_IMAGE

start_pod() { # start_pod NAME NODE VOLUME
  kubectl apply -f - <<END
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec:
  nodeSelector: {kubernetes.io/hostname: $2}
  securityContext: {runAsUser: 65532, runAsGroup: 65532, fsGroup: 4711}
  terminationGracePeriodSeconds: 1
  containers: [{name: sql, image: "$FUSEFS_KUBE_DUCKDB_IMAGE", command: [sleep, 1d], volumeMounts: [{name: data, mountPath: /data}]}]
  volumes: [{name: data, $3}]
END
  kubectl wait "pod/$1" --for=condition=Ready $WAIT
}
sql() { kubectl exec "$1" -- duckdb -csv -noheader -c "$2"; }
write_part() { sql "$1" "copy (select range id, md5(range::text) word from range($3)) to '/data/$2.parquet'"; } # POD NAME ROWS
upload() { # upload FILE KEY
  kubectl exec writer -- curl -fsS --aws-sigv4 aws:amz:us-east-1:s3 -u KEY:SECRET -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' \
    -T "/data/$1" "$LAKE/sets/$2"
}
publish() { write_part writer "$1" "$2"; upload "$1.parquet" "$1.parquet"; }
shell() { kubectl exec "$1" -- bash -ec "cd /data; $2"; } # shell POD COMMANDS
compare() {
  local query="select count(*), sum(hash(id, word)) from '/data/*.parquet'" pod want
  want=$(sql writer "$query")
  for pod in reader-0 reader-1; do [ "$(sql $pod "$query")" = "$want" ] || die "$pod does not get $want"; done
  say "both nodes get $want"
}
has_event() { [[ $(kubectl get events --field-selector "involvedObject.name=$1") = *"$2"* ]]; }

read -ra nodes <<<"$(kubectl get nodes -o jsonpath='{.items[*].metadata.name}')"
[ ${#nodes[@]} -ge 2 ] || die "two nodes are needed"
start_s3
LAKE=${URL%/*}/lake
start_pod writer "${nodes[0]}" 'emptyDir: {}'
for n in 1 2 3 4; do publish part-$n ${n}00000; done
shell writer 'echo old >note'
for name in log gone; do upload note notes/$name; done
# The manual's parameters replace those of the other checks, which give the files to the pods' user.
parameters=$(sed -n 's/^storageClasses: .*parameters: \({[^}]*}\).*/\1/p' docs/operations/import.md |
  sed -E 's/([a-z]+): "?([^",}]+)"?/"\1": "\2"/g')
[[ $parameters = *'"import"'* ]] || die "docs/operations/import.md has no importing StorageClass"
install --set "sources[0].name=lake,sources[0].url=$LAKE,sources[0].existingSecret=s3-main" \
  --set-json "storageClasses=[{\"name\": \"fusefs\", \"parameters\": $parameters}]"
claim lake; CLAIM_SIZE=4Mi claim tiny
for n in 0 1; do start_pod reader-$n "${nodes[n]}" 'persistentVolumeClaim: {claimName: lake}'; done
compare
eventually has_event tiny "too small"

say "a pod that owns nothing, and has only its fsGroup, changes an imported directory"
shell reader-0 '[ ! -O notes/log ]; echo more >>notes/log; echo new >notes/new; rm notes/gone'
is_edited() { [ "$(shell reader-1 'echo notes/* $(<notes/log) $(<notes/new)')" = "notes/log notes/new old more new" ]; }
eventually is_edited

say "a pod replaces one part, and the source another"
volume=$(kubectl get pvc lake -o jsonpath='{.spec.volumeName}')
for pod in writer reader-0; do write_part $pod part-1 7; done
publish part-2 9
sed -n "/^apiVersion: batch/,/volumes:/{s|IMAGE|$FUSEFS_KUBE_IMAGE|; s|VOLUME|$volume|; p}" docs/operations/import.md | kubectl apply -f -
kubectl -n fusefs create job refresh-now --from cronjob/refresh
kubectl -n fusefs wait job/refresh-now --for=condition=Complete $WAIT
compare
fusefs import lake "$volume" --copy-only
compare
fusefs fsck "$volume" --read-data
say "import on Kubernetes: clean"
