# Checks docs/backup/restore.md and the snapshots of docs/kubernetes/volumes.md on a cluster without fusefs, and leaves the release
# installed: a snapshot and a clone of a running PostgreSQL, then the deletion of the namespace, a new installation and a restore.
#
# Usage: scripts/kube backup
#   FUSEFS_KUBE_POSTGRES_IMAGE   image with sh and PostgreSQL's programs in PATH, and with a user 65532
#   FUSEFS_KUBE_SNAPSHOTS_UP     command that installs the CRDs and the controller of external-snapshotter v8; run after the chart
need_variables FUSEFS_KUBE_POSTGRES_IMAGE FUSEFS_KUBE_SNAPSHOTS_UP

database() { # database CLAIM: a pod of this name runs PostgreSQL on it
  kubectl apply -f - <<END
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec:
  securityContext: {runAsUser: 65532, runAsGroup: 65532}
  terminationGracePeriodSeconds: 5
  volumes: [{name: data, persistentVolumeClaim: {claimName: $1}}]
  containers:
    - name: postgres
      image: $FUSEFS_KUBE_POSTGRES_IMAGE
      env: [{name: PGDATA, value: /data/db}, {name: PGHOST, value: 127.0.0.1}, {name: PGDATABASE, value: postgres}]
      command: [sh, -ec, '[ -d /data/db ] || initdb --data-checksums; rm -f /data/db/postmaster.pid; exec postgres -k ""']
      readinessProbe: {exec: {command: [pg_isready]}, periodSeconds: 2, timeoutSeconds: 5}
      volumeMounts: [{name: data, mountPath: /data}]
END
  kubectl wait "pod/$1" --for=condition=Ready $WAIT
}
sql() { kubectl exec "$1" -- psql -Atc "$2"; }
transactions() { sql "$1" 'select count(*) from pgbench_history'; }
has_transactions() { [ "$(transactions "$1")" -ge "$2" ]; }
check_database() { # check_database CLAIM TRANSACTIONS: it is sound, and has at least so many
  database "$1"
  kubectl exec "$1" -- pg_amcheck --install-missing --heapallindexed --parent-check
  [ "$(sql "$1" 'select (select sum(abalance) from pgbench_accounts) = (select sum(delta) from pgbench_history)')" = t ] \
    || die "the accounts of $1 do not balance"
  has_transactions "$1" "$2" || die "$1 has $(transactions "$1") transactions, but $2 were committed"
  say "$1 passes pg_amcheck, with $(transactions "$1") transactions; $2 were required"
  kubectl delete pod "$1" $WAIT
}

start_s3
PURGE=true
install
bash -c "$FUSEFS_KUBE_SNAPSHOTS_UP"
chart upgrade

say "a snapshot and a clone under load"
claim live; database live
kubectl exec live -- pgbench --initialize --scale 2 --quiet
kubectl exec live -- pgbench --client 2 --time 3600 >/dev/null 2>&1 &
eventually has_transactions live 500
committed=$(transactions live)
kubectl apply -f - <<END
{apiVersion: snapshot.storage.k8s.io/v1, kind: VolumeSnapshotClass, metadata: {name: fusefs}, driver: csi.fusefs.io, deletionPolicy: Delete}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata: {name: monday}
spec: {volumeSnapshotClassName: fusefs, source: {persistentVolumeClaimName: live}}
END
kubectl wait volumesnapshot/monday --for=jsonpath='{.status.readyToUse}'=true $WAIT
MONDAY='{apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: monday}'
claim restored "$MONDAY"; check_database restored "$committed"
later=$(transactions live)
claim cloned '{kind: PersistentVolumeClaim, name: live}'; check_database cloned "$later"

say "the namespace is deleted 90 s after a commit, under load"
saved=$(transactions live)
sleep 90
has_transactions live $((saved + 1)) || die "the load has stopped"
kubectl delete namespace fusefs $WAIT
kubectl delete pod live --wait=false
install
lists_nothing volume || die "the servers have kept their disks"
fusefs backup restore main "$URL" --credential main --yes --force
eventually has_no_attachments
kubectl wait pod/live --for=delete $WAIT
check_database live "$saved"
check_database cloned "$later"
claim again "$MONDAY"; check_database again "$committed"
for volume in $(kubectl get pvc live restored cloned again -o jsonpath='{.items[*].spec.volumeName}'); do fusefs fsck "$volume"; done

say "everything is deleted"
kubectl delete pvc/live volumesnapshot/monday pvc/restored pvc/cloned pvc/again $WAIT
eventually lists_nothing backup
say "backup on Kubernetes: clean"
