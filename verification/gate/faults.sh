# Fault injection, in the simulator and on real processes.

# Every fault-injection script, simulated.
step_scripts() {
  build_optimised
  printf '%s\n' verification/scenarios/*.toml | xargs -n 1 -P "$(nproc)" sh -c '
    short=$(! grep -q "^length = .10m" "$1" || echo --for 15s)
    said=$("$0" chaos run "$1" --sim --seed 7 $short 2>&1) || { echo "$1:"; echo "$said"; exit 1; }' "$drachma"
}

# Faults of all kinds, on nine processes; then with TLS and clients over HTTP, and with clients that race for locks.
step_faults() {
  build_optimised
  "$drachma" chaos run verification/scenarios/everything.toml --seed 1
  "$drachma" chaos run verification/scenarios/everything.toml --seed 2 --http --for 30s
  "$drachma" chaos run verification/scenarios/locks.toml --seed 3 --for 12s
}

# Every fault-injection script that real processes can run, but for the long one of `rot`.
step_scenarios() {
  build_optimised
  local script said failed=0
  for script in $(grep -L -e '^where = "sim"' -e '^length = "10m"' verification/scenarios/*.toml); do
    echo "$script"
    said=$("$drachma" chaos run "$script" --seed "$seed" 2>&1) || { echo "$said"; failed=1; }
  done
  return $failed
}

# The matrix of disk faults, on real processes.
step_disks() { test_optimised --test cluster every_fault_of_the_matrix_heals -- --ignored --nocapture; }

# A flipped bit every second, for ten minutes or DRACHMA_ROT_FOR.
step_rot() {
  build_release
  "$target/release/drachma" chaos run verification/scenarios/rotting-disks.toml --seed "$seed" --for "${DRACHMA_ROT_FOR:-10m}"
  # Clients over HTTP have no rate. With files of 64 rows, ten minutes of them would leave each snapshot 20,000 files to link.
  "$target/release/drachma" chaos run verification/scenarios/rotting-disks.toml --seed "$seed" --http --for 1m
}
