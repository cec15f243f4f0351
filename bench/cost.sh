#!/usr/bin/env bash
# Compares the cost of the throughput path with bench/cost.txt, and fails if it has grown.
#
#   bench/cost.sh           compares
#   bench/cost.sh --write   updates bench/cost.txt; explain higher costs in the commit
#
# Valgrind counts the instructions of each part of `cargo bench --workspace --bench cost`: those of 2N rounds minus those of N,
# per transfer. They may grow by 10 %. The system calls and context switches of one client's transfer are counted on three real
# nodes, as the minimum of five runs; they may grow by 15 %. Times are not compared, because they differ between machines.
# These two counts differ, too: the same code took 37 system calls on one occasion and 47 on another. The baseline is from the
# costlier one. Before you change it, run the commit that wrote it beside yours.
# The parts `sealed` are those of `--bench sealed`: what TLS adds to one hop. The parts `front` are those of bench/front.sh.
# The part `stages` reports times, so it is not run here: `cargo bench --workspace --bench cost -- stages`.
set -euo pipefail
cd "$(dirname "$0")/.."

baseline=bench/cost.txt
toolchain=$(rustc -V)
found=$(mktemp)
trap 'rm -f "$found"' EXIT

instructions() { # PART ROUNDS
  local host runner said
  host=$(rustc -vV | sed -n 's/^host: //p')
  runner=CARGO_TARGET_$(tr 'a-z-' 'A-Z_' <<<"$host")_RUNNER
  said=$(env "$runner=valgrind --tool=callgrind --callgrind-out-file=/dev/null" \
    cargo bench --quiet --workspace --bench "${bench:-cost}" -- "$1" "$2" 2>&1) || { echo "$said" >&2; exit 1; }
  sed -n 's/^==.*Collected *: //p' <<<"$said"
}

part() { # NAME ROUNDS TRANSFERS-A-ROUND
  local once twice
  once=$(instructions "$1" "$2")
  twice=$(instructions "$1" "$((2 * $2))")
  echo "$1 instructions $(( (twice - once) / ($2 * $3) ))" >>"$found"
}

cargo build --release --quiet --workspace
programs=${CARGO_TARGET_DIR:-target}/release
if command -v valgrind >/dev/null && command -v curl >/dev/null; then
  part codec 4 8189
  part apply-batch 4 8189
  part apply-singles 16 1024
  part append 40 8189
  part bundles 4 4096
  part group-batch 2 8189
  part group-singles 8 1024
  part transactions 4 1024
  part holds-across 4 1024
  part named-local 8 256
  part named-across 8 256
  part tagged-local 8 256
  part legs-across 8 256
  bench=sealed part sealed 20000 1
  bench=sealed part sealed-batch 40 8189
  bench/front.sh "$programs/drachma" >>"$found"
else
  echo "skipped: counting instructions needs valgrind and curl (Debian: apt-get install valgrind curl)"
fi

for _ in 1 2 3 4 5; do
  "$programs/drachma-bench" run transfer --embedded --groups 1 --replicas 3 --batch 1 --clients 1 \
    --warmup 200ms --count 4000 --json /dev/stdout 2>/dev/null |
    sed -n 's/.*"context_switches":\([0-9.]*\),"system_calls":\([0-9.]*\|null\).*/\1 \2/p'
done | awk '
  { if (!n++ || $1 < switches) switches = $1; if ($2 != "null" && (!calls || $2 < calls)) calls = $2 }
  END { printf "one-client context-switches %.1f\n", switches; if (calls) printf "one-client system-calls %.1f\n", calls }' >>"$found"
grep -q system-calls "$found" || echo "skipped: counting system calls needs perf, and the right to use it (Debian: apt-get install linux-perf)"

if [ "${1:-}" = --write ]; then
  { echo "# Cost of the throughput path per transfer: written by bench/cost.sh --write"; echo "toolchain $toolchain"; cat "$found"; } >"$baseline"
  cat "$baseline"
  exit 0
fi

# Instruction counts depend on the compiler.
grep -qxF "toolchain $toolchain" "$baseline" || { echo "skipped: comparing instructions needs the toolchain in $baseline"; other=1; }
awk -v other="${other:-0}" '
  FNR == NR { if ($1 != "#" && $1 != "toolchain") before[$1 " " $2] = $3; next }
  {
    key = $1 " " $2; was = before[key]; limit = $2 == "instructions" ? 1.10 : 1.15
    more = was == "" || ($3 > was * limit && $3 > was + 1 && !(other && $2 == "instructions"))
    printf "%-30s %10s   before %10s%s\n", key, $3, was == "" ? "-" : was, was == "" ? "   NO BASELINE" : more ? "   TOO HIGH" : ""
    bad += more
  }
  END { exit bad > 0 }' "$baseline" "$found" || {
  echo "the throughput path costs more than in $baseline: fix that, or run bench/cost.sh --write and explain it in the commit"
  exit 1
}
