# A mount by the system's NFS client. It also runs on a Mac, so it keeps to bash 3.2 and the tools of BSD.
. "$(dirname "$0")/lib.sh"
start_dev --nfs
mount | grep -F " $point " | grep nfs

step tar
mkdir -p "$work/tree/a/b" "$work/tree/many"
for n in $(seq 150); do echo "$n" >"$work/tree/many/file-with-a-long-name-$n"; done
head -c 3000000 /dev/urandom >"$work/tree/a/large"
ln "$work/tree/a/large" "$work/tree/a/b/hard"
ln -s ../large "$work/tree/a/b/soft"
chmod 700 "$work/tree/a"
tar -C "$work" -cf - tree | tar -C "$point" -xf -
diff -r "$work/tree" "$point/tree"
[ "$point/tree/a/large" -ef "$point/tree/a/b/hard" ]
ls -ld "$point/tree/a" | grep '^drwx------'
mkfifo "$point/fifo" && [ -p "$point/fifo" ]
if rmdir "$point/tree" 2>/dev/null; then fail "a full directory was removed"; fi
df "$point"

step git
git init -q "$point/repository"
cp -R "$work/tree/a" "$point/repository"
git -C "$point/repository" add .
git -C "$point/repository" -c user.name=test -c user.email=test@localhost commit -q -m first
git -C "$point/repository" gc -q
git -C "$point/repository" fsck --strict

if [ "$(uname -s)" = Linux ]; then
  step fsx
  fsx -N 500 -S 1 -P "$work" "$point/fsx"

  step other users
  chmod 777 "$point"
  if setpriv --reuid 1000 --regid 1000 --clear-groups cat "$point/tree/many/file-with-a-long-name-1"; then fail "they read"; fi
  echo program >"$point/set-id"
  chmod 6777 "$point/set-id"
  chown 1000 "$point/set-id"
  [ "$(stat -c %a "$point/set-id")" = 777 ] || fail "the set-id bits survive chown"
  chmod 6777 "$point/set-id"
  truncate -s 2 "$point/set-id"
  [ "$(stat -c %a "$point/set-id")" = 6777 ] || fail "root's truncation clears the set-id bits"
  # MNT of the export that every user can see: MNT3ERR_ACCES, and no reply at all for a port that any user can bind.
  read -r export server <<<"$(sed -n 's/^\(127[0-9.]*\):\([^ ]*\) .*,port=\([0-9]*\).*/\2 \1:\3/p' /proc/mounts)"
  mnt() { perl -MIO::Socket::INET -e '
    my $socket = IO::Socket::INET->new(PeerAddr => $ARGV[1], LocalPort => $ARGV[2]) or die;
    my $call = pack("N10 N/a* x!4", 1, 0, 2, 100005, 3, 1, 0, 0, 0, 0, $ARGV[0]);
    print $socket pack("N", 1 << 31 | length $call), $call;
    my $got = read($socket, my $reply, 32);
    print $got ? (unpack "N8", $reply)[7] : "closed"' "$export" "$server" "$1"; }
  [ "$(mnt 600)" = 13 ]
  [ "$(mnt 6000)" = closed ]
fi

step restarts under load
restart() { kill_server "$dev"; kill -9 "$dev"; wait "$dev" || true; start_dev --nfs; }
under_load 4 restart

step a new mount
stop_dev
start_dev --nfs
check_load
diff -r "$work/tree" "$point/tree"
rm -r "$point/tree"
stop_dev
