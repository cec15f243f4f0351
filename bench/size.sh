#!/usr/bin/env bash
# Compares the code of a binary with bench/size.txt, and fails if it has grown by more than 5 %. Build time follows the size of the code.
#
#   bench/size.sh PROFILE BINARY           compares; PROFILE is `test` or `release`
#   bench/size.sh PROFILE BINARY --write   updates bench/size.txt; explain the growth in the commit
#
# To see what has grown: `nm --demangle --size-sort BINARY`, or `cargo llvm-lines`.
set -euo pipefail
profile=$1 binary=$2 record=$(dirname "$0")/size.txt

command -v size >/dev/null || { echo "skipped: there is no size (Debian: apt-get install binutils)"; exit 77; }
now=$(size -A "$binary" | awk '$1 == ".text" { print $2 }')
compiler=$(rustc -vV | awk '$1 == "release:" || $1 == "host:" { printf "%s%s", gap, $2; gap = "-" }')

if [ "${3:-}" = --write ]; then
  kept=$(grep -v "^$compiler $profile " "$record")
  printf '%s\n%s\n' "$kept" "$compiler $profile $now" >"$record"
fi
was=$(awk -v compiler="$compiler" -v profile="$profile" '$1 == compiler && $2 == profile { print $3 }' "$record")
[ -n "$was" ] || { echo "skipped: bench/size.txt has no size for $compiler; the code has $now bytes"; exit 77; }
echo "the code of the $profile build has $now bytes, and $was are recorded"
[ $((100 * now)) -le $((105 * was)) ] || {
  echo "it has grown by more than 5 %: fix that, or run bench/size.sh $profile $binary --write and explain it in the commit"
  exit 1
}
