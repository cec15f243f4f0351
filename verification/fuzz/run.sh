#!/usr/bin/env bash
# Builds the fuzzers and runs them, one on each processor.
#
#   verification/fuzz/run.sh [SECONDS] [TARGET...]   fuzzes; by default every target, for ten minutes
#   verification/fuzz/run.sh unpack [TARGET...]      extracts corpus/TARGET.tar.gz to the folder corpus/TARGET
#   verification/fuzz/run.sh pack [TARGET...]        replaces that archive with the folder's files; needs GNU tar
#
# A fuzzer starts with the inputs of its archive, and stores new ones in the build directory, where the next run
# continues. Findings are written to verification/fuzz/artifacts/TARGET/. After all targets have run, the script ends
# with status 1 if there is a finding, or if a fuzzer has tried no new input.
# Needs a stable toolchain and a C++ compiler. With a nightly one and cargo-fuzz, and after `unpack`,
# `cargo fuzz run --fuzz-dir verification/fuzz --features coverage TARGET` adds the address sanitizer.
set -euo pipefail
cd "$(dirname "$0")"

action=${1:-600}
shift || true
all=($(basename -s .rs targets/*.rs))
targets=("${@:-${all[@]}}")
usage() { echo "$1; usage: verification/fuzz/run.sh [SECONDS|unpack|pack] [TARGET...]" >&2; exit 2; }
[[ $action =~ ^([1-9][0-9]*|unpack|pack)$ ]] || usage "SECONDS must be a positive number, got '$action'"
for target in "${targets[@]}"; do
  [ -e "targets/$target.rs" ] || usage "unknown target '$target'; expected one of ${all[*]}"
done

unpack() { # TARGET [FOLDER]
  local folder=${2:-corpus/$1}
  mkdir -p "$folder" && tar -xzmf "corpus/$1.tar.gz" -C "$folder"
}

# The same inputs give the same archive, whatever their dates, owners and permissions.
pack() { # TARGET
  [ -d "corpus/$1" ] || usage "the corpus of '$1' is not unpacked"
  LC_ALL=C ls "corpus/$1" |
    tar -c --format=ustar --mtime=@0 --owner=0 --group=0 --numeric-owner --mode=644 -C "corpus/$1" -T - |
    gzip -9n >"corpus/$1/.archive"
  mv "corpus/$1/.archive" "corpus/$1.tar.gz"
  rm -r "corpus/$1"
}

if [[ $action == *pack ]]; then
  for target in "${targets[@]}"; do "$action" "$target"; done
  exit
fi

seconds=$action
host=$(rustc -vV | sed -n 's/^host: //p')
build=${CARGO_TARGET_DIR:-$PWD/../../target}/fuzzers

# The same instrumentation as cargo-fuzz gives. With --target, build scripts are left without it.
coverage="-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4
  -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table
  -Cllvm-args=-sanitizer-coverage-trace-compares"
RUSTFLAGS="--cfg fuzzing $(echo $coverage)" CARGO_TARGET_DIR=$build \
  cargo build --profile fuzz --package drachma-fuzz --features coverage --locked --quiet --target "$host"

fuzz() { # TARGET
  local target=$1 log=$build/$1.log
  mkdir -p "artifacts/$target"
  unpack "$target" "$build/corpus/$target" || return 1
  nice -n 19 "$build/$host/fuzz/$target" "$build/corpus/$target" -max_total_time="$seconds" \
    -max_len=4096 -len_control=0 -timeout=20 -rss_limit_mb=2048 -artifact_prefix="artifacts/$target/" >"$log" 2>&1 || {
    printf '%-14s FAILED, see %s\n%s\n' "$target" "$log" "$(grep -a -A 2 panicked "$log" || tail -n 20 "$log")"
    return 1
  }
  # libFuzzer also exits with 0 if it is told to stop early, or if replaying the corpus took all its time.
  local replayed total
  replayed=$(sed -nE 's/^#([0-9]+)[[:space:]]+INITED.*/\1/p' "$log")
  total=$(sed -nE 's/^Done ([0-9]+) runs.*/\1/p' "$log")
  if [ -z "$replayed" ] || [ "${total:-0}" -le "$replayed" ]; then
    printf '%-14s UNDECIDED: it was stopped, or needs more time to try new inputs; see %s\n' "$target" "$log"
    return 1
  fi
  printf '%-14s %s\n' "$target" "$(tail -n 1 "$log")"
}
export -f fuzz unpack
export build host seconds
printf '%s\n' "${targets[@]}" | xargs -n 1 -P "$(nproc)" bash -c 'fuzz "$0"' || exit 1
