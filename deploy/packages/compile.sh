#!/usr/bin/env bash
# Compiles the programs of the packages into target/programs.
#
#   deploy/packages/compile.sh
#
# `drachma` gets link-time optimisation. With wrk, curl, jq, Python 3 and `rustup component add llvm-tools`, it also gets
# profile-guided optimisation: a first build counts its branches under the loads of train.sh, and a second uses the counts.
# The load generator and the simulator are ordinary release builds.
set -euo pipefail
cd "$(dirname "$0")/../.."

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
host=$(rustc --print host-tuple)
# The format of profiles changes with LLVM, so only the toolchain's own copy will do.
profdata=$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata
drachma=$target/$host/dist/drachma
counts=$(mktemp -d)
trap 'rm -rf "$counts"' EXIT

# compile [FLAG]: naming the platform keeps the flag away from build scripts and macros.
compile() { CARGO_ENCODED_RUSTFLAGS=${1:-} cargo build --locked --profile dist --target "$host" --target-dir "$target"; }

can_profile() {
  local tool
  for tool in "$profdata" wrk curl jq python3; do
    command -v "$tool" >/dev/null || { echo "skipped: profile-guided optimisation needs ${tool##*/}"; return 1; }
  done
}

cargo build --locked --release --workspace --target-dir "$target"

if can_profile; then
  compile -Cprofile-generate
  # With %m, all processes add their counts to one file.
  LLVM_PROFILE_FILE=$counts/%m.profraw deploy/packages/train.sh "$drachma" "$target/release/drachma-bench"
  # Cargo rebuilds the dependencies only if the flag changes, so each profile needs a new name.
  profile=$target/$host/$(date +%s).profdata
  "$profdata" merge --output "$profile" "$counts"/*.profraw
  compile "-Cprofile-use=$profile"
else
  compile
fi

install -D -t "$target/programs" "$drachma" "$target"/release/drachma-{bench,verification}
