# The application of the tests, after ops.sh and spool.sh: works in its own directory of the volume, and verifies
# everything. PEER: another one's name, or empty; the two also work in one directory.
keep_open() { exec 3>>"$D/held.$gen"; }
hold() { line >&3; }
create() { local rc=0; set -C; line >"$D/new.$n" || rc=1; set +C; return $rc; }
rename() { mv "$D/new.$n" "$D/moved.$n"; }
check() { local got; read -r got <"$D/moved.$n" && [ "$got" = "$n $PAD" ] || { echo "moved.$n holds '${got-}'" >&2; return 1; }; }
remove() { rm "$D/moved.$n" && [ ! -e "$D/moved.$n" ]; }
head_of() { # head_of FILE LINES: at least these, whole and in order
  local want have
  want=$(seq -f "%.0f $PAD" 1 "$2" | hash) && have=$(head -n "$2" "$1" | hash) && [ "$want" = "$have" ] && return
  echo "$1: synced $2 lines, has $(wc -l <"$1")" >&2; return 1
}
flush() { sync "$D/log.$gen" && synced=$n && echo "$n" >$S/synced.$gen.new && mv $S/synced.$gen.new $S/synced.$gen; }
publish() { line >"/data/pub.$ME.new" && sync "/data/pub.$ME.new" && mv "/data/pub.$ME.new" "/data/pub.$ME"; }
peer() { # what the other one published is whole, whenever one looks
  local got; [ -e "/data/pub.$PEER" ] || return 0
  read -r got <"/data/pub.$PEER" && [ "${got#* }" = "$PAD" ] || { echo "pub.$PEER holds '${got-}'" >&2; return 1; }
}
exclusive() { # of all pods one at a time creates the file
  local rc=0 got; set -C; echo "$ME" 2>/dev/null >/data/exclusive || rc=1; set +C
  ((rc == 0)) || return 0
  read -r got </data/exclusive; [ "${got-}" = "$ME" ] || { echo "exclusive holds '${got-}'" >&2; return 1; }
  locks=$((locks + 1)); rm /data/exclusive
}
op mkdir mkdir -p "$D"
gen=0
while [ -e $S/synced.$gen ]; do
  read -r old <$S/synced.$gen
  op synced-data head_of "$D/log.$gen" "$old"; total=$((total + old)); gen=$((gen + 1))
done
echo 0 >$S/synced.$gen
if [ -e /data/exclusive ] && [ "$(cat /data/exclusive)" != "${PEER:-}" ]; then rm -f /data/exclusive; fi
# A pod that was made anew under the same name has another /state, and finds the files of the one before.
rm -f "$D/log.$gen" "$D/held.$gen" "$D"/new.* "$D"/moved.*
op open keep_open
[ -z "$PEER" ] || op spool join_spool
echo "BEGIN gen=$gen verified=$total"
while :; do
  n=$((n + 1))
  op append append "$D/log.$gen"
  op held-fd hold
  op create create
  op rename rename
  op read check
  op remove remove
  if [ -n "$PEER" ] && ((n % 3 == 0)); then share; fi
  if ((n % 5 == 0)); then op fsync flush; op exclusive exclusive; fi
  if ((n % 10 == 0)); then op publish publish; [ -z "$PEER" ] || op peer peer; fi
  if ((n % 25 == 0)); then op verify whole "$D/log.$gen" $n; op verify-held whole "$D/held.$gen" $n; fi
  tell
  pause 0.03
done
