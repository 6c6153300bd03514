# The recipe of docs/sharing.md for the kernel's NFS server, with its client on the same machine. Linux only.
. "$(dirname "$0")/lib.sh"
. "$(dirname "$0")/recipes.sh"
mount -t tmpfs tmpfs /var/lib
mkdir -p /var/lib/nfs/v4recovery "$work/v3" "$work/v4"
prepare_machine nfs-utils
chmod 777 /mnt/home
ip address add 10.0.0.1/24 dev lo
mount -t nfsd nfsd /proc/fs/nfsd
touch /var/lib/nfs/etab /var/lib/nfs/rmtab
# The guest's root file system cannot be the root of NFS 4.
echo '/mnt 10.0.0.0/24(ro,no_subtree_check,fsid=0)' >/etc/exports
bash -ec "$(recipe NFS)"
echo '_rpc:x:199:65534::/run/rpcbind:/bin/false' >>/etc/passwd
mkdir /run/rpcbind
rpcbind
rpc.mountd
rpc.nfsd --grace-time 10 --lease-time 10
mount -t nfs -o vers=3,nolock 10.0.0.1:/mnt/home "$work/v3"
mount -t nfs -o vers=4.2 10.0.0.1:/home "$work/v4"
head -c 3000000 /dev/urandom >"$work/large"

for client in "$work/v3" "$work/v4"; do
  step "$client: each side sees what the other has closed"
  cp "$work/large" "$client/file"
  cmp "$work/large" "$point/file"
  echo more >>"$point/file"
  until_true cmp -s "$point/file" "$client/file"

  step kills of the client, and handles that the server has forgotten
  forget() { kill_client; exportfs -f; echo 2 >/proc/sys/vm/drop_caches; }
  point=$client under_load 2 forget
  check_load
  rm -r "$client/load" "$client/file" "$work/stop"
  umount "$client"
done
rpc.nfsd 0
exportfs -ua
"$fusefs" umount /mnt/home
stop_dev
