#!/usr/bin/env bash
# Compares the throughput of two builds. A machine's speed drifts by more than most changes cost, so the builds take turns, and
# only the ratios within pairs count.
#
#   bench/paired.sh OLD/drachma-bench NEW/drachma-bench PAIRS [OPTIONS OF `run transfer`]
set -euo pipefail
[ $# -ge 3 ] || { sed -n 's/^#   /usage: /p' "$0" >&2; exit 2; }
builds=("$1" "$2") pairs=$3
shift 3
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT

for ((pair = 0; pair < pairs; pair++)); do
  for build in $((pair % 2)) $((1 - pair % 2)); do
    "${builds[build]}" run transfer --embedded --json "$work/$build.json" "$@" >/dev/null
  done
  jq -rs 'def rate: first(.. | .committed_per_s? | numbers);
    def memory: [.. | .processes? | objects | del(.client)[].peak_memory_mib] | max;
    [(.[] | rate | round), (.[1] | rate) / (.[0] | rate), (.[] | memory)] | @tsv' "$work"/[01].json |
    tee -a "$work/pairs" | awk '{ printf "old %d/s, new %d/s: %+.1f%%\n", $1, $2, 100 * ($3 - 1) }'
done
median() { cut -f "$1" "$work/pairs" | sort -g | sed -n "$((pairs / 2 + 1))p"; } # COLUMN
printf 'medians: old %d/s, new %d/s, ratio %.2f; peak memory of a node: old %d MiB, new %d MiB\n' \
  "$(median 1)" "$(median 2)" "$(median 3)" "$(median 4)" "$(median 5)"
awk '{ sum += $3; squares += $3 * $3 }
  END { mean = sum / NR; error = NR > 1 ? sqrt((squares - NR * mean * mean) / (NR - 1) / NR) : 0
        printf "mean of %d pairs: %+.1f%%, with a standard error of %.1f%%\n", NR, 100 * (mean - 1), 100 * error }' "$work/pairs"
