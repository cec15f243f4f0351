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
  jq -rs 'map(first(.. | .committed_per_s? | numbers)) | "\(.[0] | round) \(.[1] | round) \(.[1] / .[0])"' "$work"/[01].json |
    tee -a "$work/pairs" | awk '{ printf "old %d/s, new %d/s: %+.1f%%\n", $1, $2, 100 * ($3 - 1) }'
done
awk '{ sum += $3; squares += $3 * $3 }
  END { mean = sum / NR; error = NR > 1 ? sqrt((squares - NR * mean * mean) / (NR - 1) / NR) : 0
        printf "mean of %d pairs: %+.1f%%, with a standard error of %.1f%%\n", NR, 100 * (mean - 1), 100 * error }' "$work/pairs"
