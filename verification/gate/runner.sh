# Runs steps, alone or side by side, and reports their times, skips and failures.

work=$(mktemp -d)
touch "$work"/{times,skipped,failed}
lanes=()
trap clean_up EXIT

# Ends a step that this machine cannot run. Scripts use the same exit status.
skip() { echo "skipped: $1"; exit 77; }

# run_step STEP: runs it, and records its time, its skips and whether it failed. A failure does not end the check, so that one run
# shows all of them.
run_step() {
  local step=$1 log=$work/$1.log status TIMEFORMAT="$1 %0R %0U %0S"
  printf '\n== %s (after %s s)\n' "$step" "$SECONDS"
  # Not `|| status=$?`, which would turn off `set -e` within the step.
  set +e
  { time (set -e; "step_$step") 2>&1 | tee "$log"; status=${PIPESTATUS[0]}; } 2>>"$work/times"
  set -e
  # Our own lines, and those of pytest, `go test` and `node --test`.
  sed -nE -e "s/^(skipped:|SKIPPED| *--- SKIP:) /$step: /p" -e "s/^(#|ℹ) skipped ([1-9][0-9]*)/$step: \2 of its tests/p" "$log" >>"$work/skipped"
  if [ "$status" = 77 ] && grep -q '^skipped: ' "$log"; then return; fi
  [ "$status" = 0 ] || echo "$step: exit status $status" >>"$work/failed"
}

# run_steps STEP...: runs these steps one after the other.
run_steps() {
  local step
  for step in "$@"; do
    declare -F "step_$step" >/dev/null || { echo "there is no step $step; ./check.sh list names the steps" >&2; exit 2; }
  done
  for step in "$@"; do run_step "$step"; done
}

# lane NICENESS STEP...: runs these steps in the background, one after the other. The output of each appears when it has ended.
lane() {
  # Its own process group, which `clean_up` can end.
  set -m
  {
    set +m
    [ "$1" = 0 ] || renice -n "$1" -p $BASHPID >/dev/null
    for step in "${@:2}"; do
      run_step "$step" >"$work/$step.unprinted" 2>&1
      cat "$work/$step.unprinted" && rm "$work/$step.unprinted"
    done
  } </dev/null &
  lanes+=($!)
  set +m
}

wait_for_lanes() {
  local lane
  for lane in "${lanes[@]}"; do wait "$lane"; done
  lanes=()
}

clean_up() {
  local lane
  for lane in "${lanes[@]}"; do kill -- "-$lane" 2>/dev/null || true; done
  cat "$work"/*.unprinted 2>/dev/null || true
  rm -rf "$work"
}

# require STEP: ends the check if this step has failed, because the following ones depend on it.
require() { ! grep -q "^$1: " "$work/failed" || report; }

# report [full]: prints the summary, and exits. With `full`, a skip is a failure.
report() {
  local step list skips verdict
  printf '\n%-14s %8s %12s\n' step seconds 'CPU seconds'
  awk '{ printf "%-14s %8d %12d\n", $1, $2, $3 + $4 }' "$work/times"
  # Often only the end of a long log is shown or kept.
  while IFS=: read -r step _; do
    printf '\nthe last lines of %s:\n' "$step"
    tail -n 40 "$work/$step.log" | awk '{ print "  " substr($0, 1, 400) }'
  done <"$work/failed"
  for list in skipped failed; do
    [ ! -s "$work/$list" ] || { printf '\n%s:\n' "$list"; sed 's/^/  /' "$work/$list"; }
  done
  skips=$(grep -c '' "$work/skipped" || true)
  verdict=passed
  [ ! -s "$work/failed" ] || verdict=FAILED
  [ "${1:-}" != full ] || [ "$skips" = 0 ] || verdict="FAILED (the full check may skip nothing)"
  printf '\n== %s, with %s skipped (after %s s)\n' "$verdict" "$skips" "$SECONDS"
  [ "$verdict" = passed ]
  exit
}
