#!/usr/bin/env bash
# The gate: format, lints as errors, tests, docs, simulator seeds, models, a fault-injection script and examples on real
# processes. It changes no files of the repository.
#
#   ./check.sh           must pass before a change lands; docs/internals/testing.md says where its time goes
#   ./check.sh quick     only format, lints, the tests of `cargo test`, and docs
#   ./check.sh full      adds slow checks that rarely find anything: run it before a release, and record the result in
#                        docs/internals/testing.md
#   ./check.sh STEP...   only these steps, such as `./check.sh cost planted`; `./check.sh list` names them
#
# It ends with the time of each step, and a list of all that was skipped for lack of a program or a right. `full` fails if that
# list is not empty. Tests and scripts get onto it by printing a line that begins with `skipped: `.
#
# DRACHMA_VENV, the absolute path of a Python environment, is used for the Python client's checks, which then never skip.
# DRACHMA_BINARIES, a directory such as target/dist, has the binaries for the steps `packages` and `kubernetes`.
# DRACHMA_PREVIOUS, a directory with `drachma` and `drachma-bench` of the previous release, saves building them for `upgrade` and `life`.
#
# All steps select the whole workspace: for a single package, cargo would choose other features and rebuild it.
set -euo pipefail
cd "$(dirname "$0")"

quick=(format lints tests docs)
# The gate runs these lanes side by side: the first during the build, and the others after it.
without_build=(format book workflow licences alerts unit typescript go)
# They start clusters, whose elections fail tests if the machine is overloaded. So they run one after the other.
on_clusters=(tests slow-clusters faults examples growth python clients openapi console)
# They run at the lowest priority, in the time that the others leave idle. The last two hold cargo's lock, which the tests need first.
computing=(size seeds models scripts lints docs)
gate=(build "${without_build[@]}" "${on_clusters[@]}" "${computing[@]}")
after_gate=(slow-tests generated scenarios disks rot release upgrade containers packages kubernetes compare life cost flood memory fuzzers many-seeds large-models random-tests planted)

target=${CARGO_TARGET_DIR:-$PWD/target}
# Built with the tests, so with assertions. `full` repeats the important steps with a release build.
drachma=$target/debug/drachma
from=$((0x$(git rev-parse --short=7 HEAD 2>/dev/null || echo 1)))
# The release from which the steps `upgrade` and `life` upgrade.
previous_version=0.2.0 previous_commit=47e43631e6aeb887824618f96955db0551769bce
# No node starts from a build with planted bugs, so the tests that need nodes are left out.
planted=(--release --workspace --exclude drachma --exclude drachma-client --exclude drachma-bench
  --features drachma-verification/planted --target-dir "$target/planted" --quiet)

# Fewer than .cargo/config.toml says on two cores, because other steps run beside the tests.
export RUST_TEST_THREADS=${RUST_TEST_THREADS:-$((2 * $(nproc)))}
# So that pytest gives the reasons for its skips.
export PYTEST_ADDOPTS="${PYTEST_ADDOPTS:-} -rfEs"

# Ends a step that this machine cannot run. Scripts use the same exit status.
skip() { echo "skipped: $1"; exit 77; }

# Only once, so that no step waits for cargo's lock while another lane holds it.
build_debug() {
  [ -e "$work/has-debug" ] || cargo test --workspace --quiet --no-run
  touch "$work/has-debug"
}
build_release() { cargo build --release --workspace --quiet; }
# Sets $previous to a directory with the release binaries of the previous version. They are built from the history once, and kept.
build_previous() {
  previous=$(realpath -m "${DRACHMA_PREVIOUS:-$target/$previous_version}")
  if [ -z "${DRACHMA_PREVIOUS:-}" ] && [ ! -x "$previous/drachma-bench" ]; then
    local source=$work/previous
    extract_previous "$source"
    (cd "$source" && cargo build --release --workspace --bin drachma --bin drachma-bench --locked --quiet --target-dir target)
    install -D -t "$previous" "$source"/target/release/{drachma,drachma-bench}
    rm -rf "$source"
  fi
  [ "$("$previous/drachma" --version)" = "drachma $previous_version" ] || { echo "$previous has no drachma $previous_version"; return 1; }
}
# extract_previous DIRECTORY [PATH...]: copies the previous version's files there.
extract_previous() {
  git cat-file -e "$previous_commit" 2>/dev/null || skip "this clone lacks version $previous_version (git fetch --unshallow)"
  mkdir -p "$1"
  git archive "$previous_commit" "${@:2}" | tar -x -C "$1"
}

step_format() { cargo fmt --all --check; }

step_lints() { cargo clippy --profile test --workspace --all-targets --quiet -- -D warnings; }

step_build() { build_debug; }

step_tests() {
  build_debug
  cargo test --workspace --quiet --no-fail-fast
}

# The tests that `cargo test` ignores because they are slow.
step_slow-tests() {
  build_debug
  # Most of them compute, so each gets a processor.
  RUST_TEST_THREADS=$(nproc) cargo test --workspace --quiet --no-fail-fast --lib --test all --test measures -- --ignored --skip releases::record --skip releases::upgrade --skip every_fault_of_the_matrix_heals --skip memory::d18
}

# The gate's share of them: those in tests/cluster. The example is left out, because it needs a build of its own.
step_slow-clusters() {
  build_debug
  RUST_TEST_THREADS=$(nproc) cargo test --workspace --quiet --no-fail-fast --test cluster  -- --ignored --skip cluster::example
}

step_docs() {
  # Public documentation links to private modules, so these are included.
  RUSTDOCFLAGS="-D warnings -A rustdoc::private_intra_doc_links" cargo doc --profile test --workspace --no-deps --document-private-items --quiet
}

step_book() {
  command -v mdbook >/dev/null || skip "there is no mdbook (cargo install mdbook)"
  mdbook build docs --dest-dir "$target/book"
}

step_workflow() {
  command -v actionlint >/dev/null || skip "there is no actionlint (conda-forge has it)"
  actionlint .github/workflows/*.yml
}

# Licences, banned crates and sources. Advisories need the internet, so only a hosted workflow checks them.
step_licences() {
  command -v cargo-deny >/dev/null || skip "there is no cargo-deny (cargo install cargo-deny)"
  # It also reads the crates for other platforms, which no build downloads.
  cargo fetch --locked --quiet
  cargo deny --offline --workspace check bans licenses sources
}

step_alerts() {
  command -v promtool >/dev/null || skip "there is no promtool (Debian: apt-get install prometheus)"
  promtool check rules --lint-fatal deploy/prometheus/alerts.yml
}

# The systemd unit: valid, and as hardened as it was.
step_unit() {
  [[ $(systemd-analyze --help 2>&1) == *--offline* ]] || skip "there is no systemd-analyze 250 or later"
  local copy said
  copy=$(mktemp -d)
  # The program must exist, and unknown keys are only warnings.
  sed 's|/usr/local/bin/drachma|/bin/true|' deploy/systemd/drachma.service >"$copy/drachma.service"
  said=$(systemd-analyze verify --recursive-errors=no "$copy/drachma.service" 2>&1) || said+=" (failed)"
  rm -r "$copy"
  [ -z "$said" ] || { echo "$said"; return 1; }
  systemd-analyze security --offline=true --threshold=20 "$PWD/deploy/systemd/drachma.service" | tail -n 1
}

step_size() {
  build_debug
  bench/size.sh test "$drachma"
}

step_seeds() {
  build_debug
  echo "base seed $from, from the commit"
  "$drachma" sim --seeds "${DRACHMA_SEEDS:-20}" --from "$from"
}

step_models() {
  build_debug
  "$drachma" check paxos --crashes 0 --invariant log-matching
  "$drachma" check paxos --commands 0
  "$drachma" check commit --timers 0 --invariant votes-are-applied
  # `large-models` has the next five with wider bounds.
  "$drachma" check commit --bundles --timers 0
  "$drachma" check commit --bundles --retries 0
  "$drachma" check commit --bundles --end-at-once --depth 13
  "$drachma" check commit --bundles --end-at-once --late-account --timers 0 --depth 14 --invariant ends-are-known
  "$drachma" check commit --bundles --end-at-once --locked-account --crashes 0 --timers 0 --depth 13
  "$drachma" check commit --elections 0 --crashes 0 --timers 0 --commands 2 --duplicating
  "$drachma" check commit --timers 0 --cancels 1
  "$drachma" check commit --bundles --end-at-once --timers 0 --cancels 2 --depth 14
  "$drachma" check bundles --commands 2 --locked-account
  "$drachma" check bundles --cancels 0 --invariant decisions-follow-votes
  "$drachma" check bundles --simulate --states 100000 --commands 4 --elections 2 --timers 4 --duplicating 2 --lossy 2
  "$drachma" check members
  "$drachma" check members --timers 0 --crashes 1
  "$drachma" check move
  "$drachma" check move --elections 0 --cancels 1
  "$drachma" check move --elections 0 --lossy --duplicating
  "$drachma" check move --elections 0 --orders 2
  "$drachma" check move --elections 0 --across --bundles --end-at-once
}

# Every fault-injection script, simulated.
step_scripts() {
  build_debug
  printf '%s\n' verification/scenarios/*.toml | xargs -n 1 -P "$(nproc)" sh -c '
    short=$(! grep -q "^length = .10m" "$1" || echo --for 15s)
    said=$("$0" chaos run "$1" --sim --seed 7 $short 2>&1) || { echo "$1:"; echo "$said"; exit 1; }' "$drachma"
}

# Faults of all kinds, on nine processes; then with TLS and clients over HTTP.
step_faults() {
  build_debug
  "$drachma" chaos run verification/scenarios/everything.toml --seed 1
  "$drachma" chaos run verification/scenarios/everything.toml --seed 2 --http --for 30s
}

step_examples() {
  build_debug
  # Deadlines for a debug build on a busy machine. In the second file, two rows wait until theirs has passed.
  "$drachma" run --embedded --deadline 60s examples/runs/first.csv --expect examples/runs/first.expected.json
  "$drachma" run --embedded --deadline 5s examples/runs/no-majority.csv --expect examples/runs/no-majority.expected.json
}

# A cluster that grows and shrinks under load, one that is resharded, one that is restored from its backup, and one that loses
# a majority.
step_growth() {
  build_debug
  local directory name
  for name in grow reshard restore recover; do
    directory=$(mktemp -d)
    (script=$PWD/examples/$name.sh; export DRACHMA=$(realpath "$drachma") BASE_PORT=9301; cd "$directory" && "$script" | tail -n 1)
    rm -r "$directory"
  done
}

step_console() {
  local browser
  browser=$(command -v chromium || command -v google-chrome) && command -v node >/dev/null ||
    skip "there is no chromium or no node (Debian: apt-get install chromium nodejs)"
  build_debug
  node tests/console/run.mjs "$drachma" "$browser"
}

step_python() {
  if [ -z "${DRACHMA_VENV:-}" ] && ! "${PYTHON:-python3}" -c 'import ensurepip' 2>/dev/null; then
    skip "there is no python3 with venv"
  fi
  build_debug
  DRACHMA_BIN=$(realpath "$drachma") clients/python/check.sh
}

# Schemathesis against a real cluster.
step_openapi() {
  local schemathesis=${DRACHMA_VENV:+$DRACHMA_VENV/bin/}schemathesis
  command -v "$schemathesis" >/dev/null || skip "there is no schemathesis (pip install -r tests/openapi/requirements.txt)"
  build_debug
  SCHEMATHESIS=$schemathesis tests/openapi/check.sh "$drachma" --seed "$from"
}

step_typescript() {
  command -v npm >/dev/null || skip "there is no npm (Debian: apt-get install nodejs npm)"
  clients/generate.py --check typescript
  (cd clients/typescript && npm ci --no-audit --no-fund --silent && npm test --silent)
}

step_go() {
  command -v go >/dev/null || skip "there is no go (conda-forge has it)"
  clients/generate.py --check go
  (cd clients/go && export CGO_ENABLED=0 && diff <(gofmt -d .) /dev/null && go test -count=1 -v | grep -vE '^ *(===|--- PASS)')
}

# The cases that all four clients share, and the code of the recipes. It uses what the steps python and typescript have built.
step_clients() {
  local venv=${DRACHMA_VENV:-$PWD/clients/python/.venv}
  [ -x "$venv/bin/pytest" ] || skip "run the step python first"
  build_debug
  local scripts=(clients/tests clients/generate.py deploy examples/postgres)
  "$venv/bin/ruff" format --check --no-cache --config clients/tests/ruff.toml "${scripts[@]}"
  "$venv/bin/ruff" check --no-cache --config clients/tests/ruff.toml "${scripts[@]}"
  DRACHMA_BIN=$(realpath "$drachma") "$venv/bin/pytest" -q clients/tests -k 'not generate'
}

# The Java client of docs/guides/generate-a-client.md.
step_generated() {
  local venv=${DRACHMA_VENV:-$PWD/clients/python/.venv}
  command -v javac >/dev/null && [ -x "$venv/bin/pytest" ] || skip "it needs javac, and the step python"
  "$venv/bin/pip" install --quiet --disable-pip-version-check openapi-generator-cli==7.26.0
  build_debug
  DRACHMA_BIN=$(realpath "$drachma") "$venv/bin/pytest" -q clients/tests -k generate
}

# Every fault-injection script that real processes can run, but for the long one of `rot`.
step_scenarios() {
  build_debug
  local script said failed=0
  for script in $(grep -L -e '^where = "sim"' -e '^length = "10m"' verification/scenarios/*.toml); do
    echo "$script"
    said=$("$drachma" chaos run "$script" --seed "$from" 2>&1) || { echo "$said"; failed=1; }
  done
  return $failed
}

# The matrix of disk faults, on real processes.
step_disks() { cargo test --workspace --quiet --test all every_fault_of_the_matrix_heals -- --ignored --nocapture; }

# A flipped bit every second, for ten minutes or DRACHMA_ROT_FOR.
step_rot() {
  build_release
  "$target/release/drachma" chaos run verification/scenarios/rotting-disks.toml --seed "$from" --for "${DRACHMA_ROT_FOR:-10m}"
  # Clients over HTTP have no rate. With files of 64 rows, ten minutes of them would leave each snapshot 20,000 files to link.
  "$target/release/drachma" chaos run verification/scenarios/rotting-disks.toml --seed "$from" --http --for 1m
}

step_release() {
  build_release
  bench/size.sh release "$target/release/drachma" || [ $? -eq 77 ]
  "$target/release/drachma" run --embedded examples/runs/first.csv --expect examples/runs/first.expected.json
  "$target/release/drachma" chaos run verification/scenarios/everything.toml --seed 1 --http
}

# Nine nodes of the previous release go to this build, back, and forth again, and finish the upgrade: first at full load, with a limit on
# each wait; then with all kinds of data and clients, a move and a backup.
step_upgrade() {
  local drivers=$work/drivers
  build_previous
  build_release
  build_debug
  "$previous/drachma-bench" upgrade "$previous/drachma" "$target/release/drachma"
  extract_previous "$drivers/old" clients
  mkdir "$drivers/new"
  git ls-files -z clients | tar -c --null -T - | tar -x -C "$drivers/new"
  clients/tests/drivers/build.sh "$drivers/old"
  clients/tests/drivers/build.sh "$drivers/new"
  DRACHMA_PREVIOUS=$previous DRACHMA_DRIVERS=$drivers cargo test --workspace --quiet --test all releases::upgrade -- --ignored
}

step_containers() {
  build_release
  deploy/docker/test.sh "$target/release/drachma"
}

# Release binaries stand in for those of the profile `dist`, which would take a second full build.
step_packages() {
  [ -n "${DRACHMA_BINARIES:-}" ] || build_release
  deploy/packages/test.sh "${DRACHMA_BINARIES:-$target/release}"
}

step_kubernetes() {
  [ -n "${DRACHMA_BINARIES:-}" ] || build_release
  deploy/kubernetes/test.sh "${DRACHMA_BINARIES:-$target/release}"
}

# The comparison with other systems, briefly. It skips those that are not installed. The feature rebuilds all our crates, and the figures
# do not matter here, so this is no release build.
step_compare() {
  local build=(--profile test --workspace --features drachma-bench/compare --quiet)
  cargo clippy "${build[@]}" --all-targets -- -D warnings
  cargo build "${build[@]}" --bin drachma-bench
  "$target/debug/drachma-bench" compare --clients 4 --duration 1s
}

# A cluster's whole life, on separate hosts.
step_life() {
  command -v npm >/dev/null || skip "there is no npm (Debian: apt-get install nodejs npm)"
  (cd clients/typescript && npm ci --no-audit --no-fund --silent)
  build_previous
  build_release
  tests/hosts/life.sh "$previous/drachma" "$target/release/drachma"
}

step_cost() { bench/cost.sh; }

# Endless holds, keys and accounts, with each node in a cgroup of 512 MiB.
step_memory() {
  build_release
  DRACHMA_NODE=$(realpath "$target/release/drachma") cargo test --workspace --quiet --test all memory::d18 -- --ignored --nocapture
}

# 10,000 clients that reconnect at once.
step_flood() { DRACHMA_FLOOD=full cargo test --workspace --quiet --test all clients_that_reconnect_at_once -- --nocapture; }

step_fuzzers() { verification/fuzz/run.sh 120; }

step_many-seeds() {
  build_release
  local seeds=2000 damaged kind with
  "$target/release/drachma" sim --seeds "$seeds" --from "$from" | tee "$work/seeds-report"
  damaged=$(sed -n 's/^\([0-9]*\) seeds damaged a majority .*/\1/p' "$work/seeds-report")
  [ $((2 * ${damaged:-0})) -gt "$seeds" ] || { echo "more than half of the seeds must damage a majority of some group"; return 1; }
  for kind in freeze closing; do
    with=$(sed -n "s/^seeds with a committed .* $kind \([0-9]*\).*/\1/p" "$work/seeds-report")
    [ $((2 * ${with:-0})) -gt "$seeds" ] || { echo "more than half of the seeds must commit a $kind"; return 1; }
  done
  "$target/release/drachma" sim --seeds 100 --from "$from" --with greedy=1
}

step_large-models() {
  build_release
  local drachma=$target/release/drachma
  "$drachma" check paxos
  "$drachma" check paxos --elections 0 --invariant lost-tails
  "$drachma" check paxos --commands 0 --crashes 0 --invariant lost-tails
  "$drachma" check commit
  "$drachma" check commit --elections 2 --timers 0
  "$drachma" check commit --bundles
  "$drachma" check commit --bundles --end-at-once --depth 17
  "$drachma" check commit --bundles --end-at-once --late-account --timers 0 --depth 17 --invariant ends-are-known
  "$drachma" check commit --bundles --end-at-once --locked-account --crashes 0 --timers 0 --depth 17
  "$drachma" check commit --bundles --end-at-once --retries 0 --late-account
  "$drachma" check commit --bundles --end-at-once --retries 0 --elections 2 --timers 0
  "$drachma" check bundles
  # These do not end within minutes without a limit.
  "$drachma" check commit --bundles --end-at-once --timers 0 --states 20000000
  "$drachma" check commit --bundles --end-at-once --timers 0 --simulate --states 3000000
  "$drachma" check bundles --commands 2 --elections 1 --states 3000000
  "$drachma" check bundles --commands 2 --timers 1 --duplicating --states 3000000
  "$drachma" check commit --bundles --elections 2 --timers 0 --states 3000000
}

# The random tests at full length.
step_random-tests() { cargo test "${planted[@]}" --no-fail-fast -- --include-ignored; }

step_planted() {
  cargo build "${planted[@]}"
  "$target/planted/release/drachma-verification" sim --planted
}

case ${1:-gate} in
  list) printf '%s\n' "${gate[@]}" "${after_gate[@]}"; exit ;;
  quick) steps=("${quick[@]}") ;;
  gate) steps=() ;;
  full) steps=("${after_gate[@]}") ;;
  *) steps=("$@") ;;
esac
for step in "${steps[@]}"; do
  declare -F "step_$step" >/dev/null || { echo "usage: ./check.sh [quick | full | list | STEP...]; there is no step $step" >&2; exit 2; }
done

work=$(mktemp -d)
touch "$work"/{times,skipped,failed}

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
lanes=()
trap clean_up EXIT

if [[ ${1:-gate} =~ ^(gate|full)$ ]]; then
  lane 0 "${without_build[@]}"
  run_step build
  wait_for_lanes
  [ -e "$work/has-debug" ] || { echo "== FAILED: the build" >&2; exit 1; }
  lane 0 "${on_clusters[@]}"
  lane 19 "${computing[@]}"
  wait_for_lanes
fi
for step in "${steps[@]}"; do run_step "$step"; done

printf '\n%-14s %8s %12s\n' step seconds 'CPU seconds'
awk '{ printf "%-14s %8d %12d\n", $1, $2, $3 + $4 }' "$work/times"
for list in skipped failed; do
  [ ! -s "$work/$list" ] || { printf '\n%s:\n' "$list"; sed 's/^/  /' "$work/$list"; }
done
skips=$(grep -c '' "$work/skipped" || true)
verdict=passed
[ ! -s "$work/failed" ] || verdict=FAILED
[ "${1:-}" != full ] || [ "$skips" = 0 ] || verdict="FAILED (the full check may skip nothing)"
printf '\n== %s, with %s skipped (after %s s)\n' "$verdict" "$skips" "$SECONDS"
[ "$verdict" = passed ]
