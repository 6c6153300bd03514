# Checks on a Kubernetes cluster without fusefs that a full volume grows when metanodes.replicas is raised from 3 to 6. The metanodes have
# a memory limit of 128 MiB, and a pod fills a claim with long symbolic links. Leaves the release installed.
#
# Usage: scripts/kube growth
#   FUSEFS_KUBE_SIX_VALUES   optional: replaces FUSEFS_KUBE_VALUES for six metanodes
SMALL=(--set metanodes.resources.limits.memory=128Mi --set metanodes.resources.requests.memory=128Mi --set metanodes.resources.requests.cpu=10m)

# Makes links until the volume has had no room for 20 s, and prints how many it has. Any other error ends the check.
fill() {
  kubectl exec -i filler -- bash -es <<'END'
long=$(printf 'x%.0s' {1..200}); long=$long/$long/$long/$long/$long
last=$SECONDS
while [ $((SECONDS - last)) -lt 20 ]; do
  dir=/data/data/set/v1/$RANDOM-$SRANDOM
  if { mkdir -p "$dir" && ln -s -t "$dir" "$long"/{1..200}; } 2>/tmp/errors; then last=$SECONDS; continue; fi
  if grep -v 'No space left on device' /tmp/errors >&2; then exit 1; fi
  sleep 1
done
for dir in /data/data/set/v1/*; do ls -U "$dir"; done | wc -l
END
}

start_s3
install "${SMALL[@]}"
claim links
idle_pod filler links
three=$(fill)
FUSEFS_KUBE_VALUES=${FUSEFS_KUBE_SIX_VALUES:-${FUSEFS_KUBE_VALUES:-}} chart upgrade "${SMALL[@]}" --set metanodes.replicas=6
six=$(fill)
fusefs status || true # it names the full metanodes
say "three metanodes hold $three links, six hold $six"
[ "$three" -gt 0 ] && [ $((six * 10)) -ge $((three * 17)) ] || die "that is less than 1.7 times as many"
restarts=$(kubectl -n fusefs get pod fusefs-metanode-{0..5} -o jsonpath='{.items[*].status.containerStatuses[*].restartCount}')
[ "$restarts" = "0 0 0 0 0 0" ] || die "restarts of the metanodes: $restarts"
