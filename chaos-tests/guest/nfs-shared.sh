# Two NFS mounts of one volume on a store that is 100 ms away, with a kill and long pauses. Linux only.
. "$(dirname "$0")/lib.sh"
second=$work/second third=$work/third fourth=$work/fourth size=$((2 << 20))
export AWS_ACCESS_KEY_ID=KEY AWS_SECRET_ACCESS_KEY=SECRET ROOT_ACCESS_KEY=KEY ROOT_SECRET_KEY=SECRET
mkdir -p "$work/s3/bucket" "$work/sidecar" "$second" "$third" "$fourth"
versitygw --quiet --keep-alive --port 127.0.0.1:7071 posix --sidecar "$work/sidecar" "$work/s3" &
store=$!
"$(dirname "$0")/../../scripts/bench" proxy "$work/counts" 127.0.0.1:7070 127.0.0.1:7071 100 &
accepts() { (exec 3<>"/dev/tcp/127.0.0.1/$1") 2>/dev/null; }
until_true accepts 7071
until_true accepts 7070
start_dev --nfs --s3 http://127.0.0.1:7070/bucket

# The second mount shows this directory of the first.
first=$point/shared
mkdir "$first"
is_serving() { kill -0 "$server" || fail "$(cat "$work/second.log")"; grep -q 'is mounted at' "$work/second.log"; }
start_second() {
  : >"$work/second.log"
  "$fusefs" mount --nfs dev/shared "$second" >>"$work/second.log" 2>&1 &
  server=$!
  until_true is_serving
}
# Bytes that the second mount's server has acknowledged in WRITE replies.
written() { awk -v at="$second" '$1 == "device" { here = $5 == at } here && $1 == "bytes:" { print $7 }' /proc/self/mountstats; }
has_written() { [ "$(written)" -ge "$1" ]; }
start_second
head -c "$size" /dev/urandom >"$work/large"

step each mount sees what the other has closed
for bytes in 1000 100000 "$size"; do
  head -c "$bytes" "$work/large" >"$first/$bytes"
  cmp "$second/$bytes" <(head -c "$bytes" "$work/large")
  echo more >>"$second/$bytes"
  cmp "$first/$bytes" <(head -c "$bytes" "$work/large"; echo more)
done
mkdir "$first/lock"
if mkdir "$second/lock" 2>/dev/null; then fail "both mounts have made the directory"; fi

step a repeated line of fstab
again() { "$fusefs" mount --nfs --background --unless-mounted "$@" "$second"; }
again dev/shared | grep already
if again dev || again dev/shared --read-only; then fail "another mount was taken for this one"; fi

step a kill between WRITE and COMMIT
kill -STOP "$store"
before=$(written)
dd if="$work/large" of="$second/uncommitted" bs=1M conv=fsync status=none &
writer=$!
until_true has_written $((before + size))
# Either would replace the other.
both="$server $(server_of "$server")"
kill -STOP $both
kill -9 $both
wait "$server" || true
kill -CONT "$store"
[ "$(stat -c %s "$first/uncommitted")" = 0 ] || fail "the data was committed before the kill"

step "the dead server's address"
read -r host port <<<"$(sed -n "s|^\([0-9.]*\):[^ ]* $second .*,port=\([0-9]*\).*|\1 \2|p" /proc/mounts)"
listens() { # listens USER PORT
  setpriv --reuid "$1" --regid "$1" --clear-groups perl -MIO::Socket::INET \
    -e 'IO::Socket::INET->new(LocalAddr => $ARGV[0], Listen => 1, ReuseAddr => 1) or exit 1' "$host:$2"
}
listens 0 "$port"
listens 1000 6000
if listens 1000 "$port"; then fail "another user has taken the port"; fi

step other mounts come and go meanwhile
"$fusefs" mount --nfs --background dev "$third"
"$fusefs" umount "$third"
"$fusefs" mount --nfs --background dev "$fourth"
"$fusefs" mount --nfs --background dev "$third"
"$fusefs" umount "$third"
"$fusefs" umount "$fourth"

start_second
wait "$writer"
has_written $((before + 2 * size)) || fail "the kernel has not sent the data again"
cmp "$first/uncommitted" "$work/large"

step pauses of a server and of the store
# Longer than the NFS client's timer, a session's lease and a request to the store.
pause_both() {
  local rounds
  kill -STOP "$(server_of "$server")" "$store"
  dd if="$work/large" of="$first/paused" bs=1M conv=fsync status=none &
  writer=$!
  sleep 5
  rounds=$(wc -l <"$work/rounds")
  sleep 70
  [ "$(wc -l <"$work/rounds")" = "$rounds" ] && kill -0 "$writer" || fail "nothing has waited"
  kill -CONT "$(server_of "$server")" "$store"
  wait "$writer"
}
point=$second under_load 1 pause_both
point=$first check_load
cmp "$second/paused" "$work/large"

kill "$server"
wait "$server"
stop_dev
