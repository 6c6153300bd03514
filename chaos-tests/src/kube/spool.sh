# Two pods publish files in one directory by write, close and rename, in bursts and without fsync. Each reads every file
# of the other, so a lost name is a failed operation.
#
# The resident publishes all the time and gets a delegation. The guest, whose name sorts first, enters after a second,
# which recalls it: so it also enters during each longer pause of the resident. A recalled directory is not delegated
# again for a while, so each round has a new one. A pod ends its round with done.NAME, which holds its number of bursts.
SPOOL=/data/spool BURST=24 GUEST_DELAY_US=1000000
round=0 bursts=0 round_began=0
enter_round() { round=$1 R=$SPOOL/$1 bursts=0 round_began=${EPOCHREALTIME/./}; }
join_spool() { # the guest makes the next directory before it ends its round
  local dir last=0
  for dir in "$SPOOL"/[0-9]*; do if [ -d "$dir" ] && ((${dir##*/} > last)); then last=${dir##*/}; fi; done
  if ((last == 0)); then last=1; mkdir -p $SPOOL/1 || return; fi
  if [ -d $SPOOL/$((last - 1)) ] && [ ! -e "$SPOOL/$((last - 1))/done.$ME" ]; then last=$((last - 1)); fi
  enter_round $last
}
put() { echo "$2" >"$R/new.$ME" && mv "$R/new.$ME" "$R/$1"; } # put NAME TEXT
burst() {
  local i; bursts=$((bursts + 1))
  for ((i = 0; i < BURST; i++)); do op burst put "$ME.$bursts.$i" "$round $bursts $i $PAD"; done
}
holds() { # holds NAME TEXT
  local got; read -r got <"$R/$1" && [ "$got" = "$2" ] || { echo "$R/$1 holds '${got-}'" >&2; return 1; }
}
peer_bursts() { read -r published <"$R/done.$PEER"; }
consume() {
  local published k i
  op published peer_bursts
  for ((k = 1; k <= published; k++)); do
    for ((i = 0; i < BURST; i++)); do op published holds "$PEER.$k.$i" "$round $k $i $PAD"; done
    names=$((names + BURST))
  done
}
end_round() { op burst put "done.$ME" $bursts; }
resident() {
  burst
  [ -e "$R/done.$PEER" ] || return 0
  consume; end_round; enter_round $((round + 1))
}
remove_round() { # remove_round NUMBER: in portions, so that the time of one operation shows a pause
  local files=("$SPOOL/$1"/*.[0-9]*) i
  for ((i = 0; i < ${#files[@]}; i += BURST)); do op clear rm -f "${files[@]:i:BURST}"; done
  op clear rm -rf "$SPOOL/$1"
}
guest() {
  if ((bursts == 0)); then
    ((${EPOCHREALTIME/./} - round_began >= GUEST_DELAY_US)) || return 0
    op mkdir mkdir -p $SPOOL/$((round + 1)); burst; end_round
  elif [ -e "$R/done.$PEER" ]; then
    consume; remove_round $((round - 1)); enter_round $((round + 1))
  fi
}
share() { if [[ $ME < $PEER ]]; then guest; else resident; fi; }
