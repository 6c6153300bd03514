# For a script whose first argument is one of the names in its header comment. Sourced, not run.

print_header() { sed -n '/^#!/d; /^#/!q; s/^# \{0,1\}//p' "$1"; } # print_header FILE

# choose_subcommand ARGUMENT ...: returns only if the first argument is a name that the header lists, indented by two spaces.
choose_subcommand() {
  local name
  case "${1:-}" in -h|--help) print_header "$0"; exit 0;; esac
  for name in $(print_header "$0" | awk '/^  [a-z]/ { print $1 }'); do [ "$name" != "${1:-}" ] || return 0; done
  [ $# = 0 ] || printf "error: unknown name '%s'\n\n" "$1" >&2
  print_header "$0" >&2
  exit 2
}
