#!/usr/bin/env bash
# Runs the checks of the repository, and changes none of its files.
#
#   ./check.sh quick     format, lints, `cargo test --workspace` and rustdoc
#   ./check.sh           the gate, which every change must pass: also clusters, simulations, models and each client's own tests
#   ./check.sh full      before a release: also slow checks that rarely find anything, and bounds on real time
#   ./check.sh STEP...   only these steps, such as `./check.sh clusters seeds`; `./check.sh list` names them
#
# The step NAME is the function step_NAME in verification/gate/. docs/internals/testing.md explains the tiers.
set -euo pipefail
cd "$(dirname "$0")"
for script in verification/gate/*.sh; do source "$script"; done

# Each commit tries new random cases. Set DRACHMA_SEED to repeat those of another one.
seed=${DRACHMA_SEED:-$((0x$(git rev-parse --short=7 HEAD 2>/dev/null || echo 1)))}

# A lane runs its steps in order, beside the other lanes, at the given niceness. Elections fail on an overloaded machine, so
# only one lane at a time starts clusters. They wait for much of their time, and the nicest lanes use only what they leave.
gate() {
  run_steps build
  require build

  lane 0 tests properties sockets optimised
  lane 0 format book workflow licences alerts chart unit typescript go
  wait_for_lanes
  require optimised

  lane 0 clusters slow-clusters faults examples growth python openapi console
  # The lints come late because they hold cargo's lock, which the first two steps above need.
  lane 19 simulations seeds size lints docs
  lane 19 models
  wait_for_lanes
}

case ${1:-gate} in
  list)
    compgen -A function step_ | sed 's/^step_//'
    exit
    ;;
  quick) run_steps format lints tests docs ;;
  gate) gate ;;
  full)
    gate
    run_steps timed slow-tests clients generated scripts scenarios disks rot release upgrade containers packages kubernetes life
    run_steps cost flood memory large fuzzers many-seeds large-models random-tests planted
    ;;
  *) run_steps "$@" ;;
esac
report "${1:-}"
