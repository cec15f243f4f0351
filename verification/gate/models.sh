# The model checker.

# check_models DRACHMA FILE: runs `drachma sim check` with each line of the file.
check_models() { grep -v '^#' "verification/gate/$2" | xargs -t -L 1 "$1" sim check; }

step_models() {
  build_optimised
  check_models "$drachma" models.txt
}

step_large-models() {
  build_release
  check_models "$target/release/drachma" large-models.txt
}
