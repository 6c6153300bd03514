# Installs the chart of the last release with its defaults, and upgrades it with one `helm upgrade --wait` while pods on two
# nodes write and read. Then all processes must use TLS, and a rollback must not undo a rotation of the token. Needs a
# Kubernetes cluster without fusefs, with storage that outlasts the servers' pods, and leaves the release installed.
#
# Usage: scripts/kube upgrade IMAGE
#   IMAGE has the program of the last release. FUSEFS_HELM may name Helm 3 or 4.
[ $# = 1 ] || die "name the image of the last release; see scripts/kube upgrade --help"
old=$(mktemp -d); at_exit 'rm -rf "$old"'
git archive b7cace5d deploy/helm/fusefs | tar -x -C "$old"

worker() { # worker NAME NODE: counts its rounds, and ends at the first failed call
  kubectl apply -f - <<END
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec:
  nodeName: "$2"
  restartPolicy: Never
  volumes: [{name: data, persistentVolumeClaim: {claimName: shared}}, {name: tmp, emptyDir: {}}]
  containers:
    - name: main
      image: "$FUSEFS_KUBE_TOOLBOX"
      command: [bash, -ec]
      args:
        - |
          for ((n = 0; ; n++)); do
            head -c 400000 /dev/urandom >/tmp/block; dd if=/tmp/block of=/data/$1.new conv=fsync status=none
            mv /data/$1.new /data/$1; ls /data >/dev/null; [ "\$(md5sum </data/$1)" = "\$(md5sum </tmp/block)" ]
            echo \$n; sleep 0.5
          done
      volumeMounts: [{name: data, mountPath: /data}, {name: tmp, mountPath: /tmp}]
END
  kubectl wait "pod/$1" --for=condition=Ready $WAIT
}
has_passed() { # has_passed POD ROUND
  [ "$(kubectl get pod "$1" -o jsonpath='{.status.phase}')" = Running ] || die "a call has failed: $(kubectl logs --tail=3 "$1")"
  [ "$(kubectl logs "$1" | wc -l)" -gt "$2" ]
}
workers_go_on() { local pod; for pod in first second; do eventually has_passed $pod $(($(kubectl logs $pod | wc -l) + 3)); done; }
fuse_pods_run() { [ "$(kubectl -n fusefs-fuse get pods -o jsonpath='{.items[*].status.containerStatuses[?(@.ready)].image}' |
  tr ' ' '\n' | grep -c "$1\$")" = 2 ]; }
status_says() { local said; said=$(fusefs status) || true; grep -q "$1" <<<"$said"; }
token() { kubectl -n fusefs get secret fusefs-token -o jsonpath='{.data.token}' | base64 -d; }
cas() { kubectl -n fusefs get configmap fusefs-ca -o jsonpath='{.data.ca\.crt}'; }
has_cas() { [ "$(cas | grep -c BEGIN)" = "$1" ] && ! cas | grep -q 'plain text'; }

read -r one other _ <<<"$(kubectl get nodes -o jsonpath='{.items[*].metadata.name}')"
start_s3
CHART=$old/deploy/helm/fusefs FUSEFS_KUBE_IMAGE=$1 TLS= install
claim shared
worker first "$one"; worker second "$other"
workers_go_on
before=$(token)

begun=$SECONDS
chart upgrade --wait --timeout 15m
eventually fuse_pods_run "$FUSEFS_KUBE_IMAGE"
workers_go_on
say "all was upgraded after $((SECONDS - begun)) s"
[ "$(token)" = "$before" ] || die "the upgrade has changed the token"
# The last callers are named for five minutes. Without --force, the command proves that none is left.
status_says 'accepts plain text until' || die "the cluster was not in plain text: $(fusefs status)"
sleep 120; eventually fusefs tls require
eventually has_cas 1
workers_go_on

rotated=$(head -c 32 /dev/urandom | base64)
kubectl -n fusefs patch secret fusefs-token -p "{\"stringData\": {\"token\": \"$rotated\"}}"
eventually has_cas 2
chart upgrade --set log.filter=warn
"$HELM" rollback fusefs -n fusefs --wait --timeout 15m
[ "$(token)" = "$rotated" ] || die "the rollback has undone the rotation"
workers_go_on
claim later; idle_pod later later
eventually status_says 'no problems'
said=$(fusefs status)
! grep -q 'plain text' <<<"$said" || die "plain text is back: $said"
say "no call failed in $(kubectl logs first | wc -l) and $(kubectl logs second | wc -l) rounds"
