# What each application of the tests has: operations that are timed and end it with the first error, and lines that can
# be verified. ME: its name. /state: a directory of the node that the volume knows nothing of.
set -u
export LC_ALL=C
S=/state D=/data/$ME E=/state/err PAD=abcdefghijklmnopqrstuvwxyz0123456789abcdefghijklmnopqrstuvwxyz
n=0 ops=0 max=0 maxop=none synced=0 locks=0 names=0 shown=-1 total=0
counters() { echo "$1 n=$n ops=$ops locks=$locks synced=$synced names=$names max=$max op=$maxop"; }
op() { # op NAME COMMAND ...
  local name=$1 a=$EPOCHREALTIME b d rc=0; shift; ops=$((ops + 1))
  "$@" 2>$E || rc=$?
  b=$EPOCHREALTIME; d=$((${b/./} - ${a/./}))
  if ((d > max)); then max=$d maxop=$name; fi
  ((rc == 0)) && return
  echo "ERROR $name n=$n after ${d}us: $(tr '\n' ' ' <$E)" | tee $S/error; counters END; exit 1
}
line() { printf '%d %s\n' "$n" $PAD; }
append() { line >>"$1"; }
hash() { sha256sum | cut -c1-64; }
whole() { # whole FILE LINES: these lines and nothing else
  local want have
  want=$(seq -f "%.0f $PAD" 1 "$2" | hash) && have=$(cat "$1" | hash) && [ "$want" = "$have" ] && return
  echo "$1: not the $2 lines that were written but $(wc -l <"$1"), $(first_wrong "$1")" >&2; return 1
}
first_wrong() { # first_wrong FILE: its first line that is not as it was written
  local i=0 got
  while read -r got || [ -n "$got" ]; do
    i=$((i + 1)); [ "$got" = "$i $PAD" ] || { echo "line $i is '$got'"; return; }
  done <"$1"
  echo "each as it should be"
}
# Once a second: what was done, and the names verified and the longest operation since the last such line.
tell() { if ((SECONDS != shown)); then shown=$SECONDS; counters LOOP; names=0 max=0 maxop=none; fi; }
pause() { read -r -t "$1" -u 9 || :; } # without a process of its own
# The signal may come while a function's output goes to a file of the volume.
exec 8>&1 9<> <(:)
trap 'counters END >&8; exit 0' TERM
if [ -e $S/error ]; then echo "BEFORE $(cat $S/error)"; rm $S/error; fi
