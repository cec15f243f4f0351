# The examples, on real processes.

step_examples() {
  build_optimised
  # Deadlines for a debug build on a busy machine. In the second file, two rows wait until theirs has passed.
  "$drachma" run --embedded --deadline 60s examples/runs/first.csv --expect examples/runs/first.expected.json
  "$drachma" run --embedded --deadline 5s examples/runs/no-majority.csv --expect examples/runs/no-majority.expected.json
}

# A cluster that grows and shrinks under load, one that is resharded, one that is restored from its backup, and one that loses
# a majority.
step_growth() {
  build_optimised
  local directory name
  for name in grow reshard restore recover; do
    directory=$(mktemp -d)
    (script=$PWD/examples/$name.sh; export DRACHMA=$(realpath "$drachma") BASE_PORT=9301; cd "$directory" && "$script" | tail -n 1)
    rm -r "$directory"
  done
}
