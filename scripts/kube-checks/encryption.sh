# Checks docs/security/encryption.md on a cluster without fusefs, and leaves the release installed: an encrypted and compressed store, a
# key change through the chart, then the deletion of the namespace and of the old key, a new installation and a restore.
#
# Usage: scripts/kube encryption

fill() { kubectl exec secret -- bash -ec "seq 2000000 >/data/$1.text; head -c 9M /dev/urandom >/data/$1.random; echo $1 >/data/$1"; }
sums() { kubectl exec secret -- bash -ec 'sha256sum /data/*'; }
has_key() { [[ $(fusefs store show main) =~ encryption\ +ok:\ $1 ]]; }

KEY_DIR=$(mktemp -d); at_exit 'rm -r "$KEY_DIR"'
for key in first second; do head -c 32 /dev/urandom | base64 >"$KEY_DIR/$key"; done
start_s3
KEYS=first install
claim secret; idle_pod secret secret; fill first
has_key first

say "the key changes under a running pod"
key_secret second
KEYS=second,first chart upgrade
eventually has_key second
fill second
written=$(sums) volume=$(kubectl get pvc secret -o jsonpath='{.spec.volumeName}')
fusefs snapshot create "$volume" saved
kubectl delete pod secret $WAIT
eventually has_no_attachments

say "only the bucket and the new key are left"
kubectl delete namespace fusefs $WAIT
rm "$KEY_DIR/first"
KEYS=second install
[[ $(fusefs backup restore main "$URL" --credential main --yes --force 2>&1) = *"the store is encrypted"* ]] || die "no key is asked for"
eventually fusefs backup restore main "$URL" --credential main --encrypt second --yes --force
idle_pod secret secret
[ "$(sums)" = "$written" ] || die "the restored files differ"
fill third
fusefs fsck "$volume" --read-data
say "encryption on Kubernetes: clean"
