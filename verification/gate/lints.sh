# Checks of the sources, which run none of our programs.

step_format() { cargo fmt --all --check; }

# `--all-targets` would leave out the targets that `cargo test` does not run.
step_lints() {
  cargo clippy --workspace --lib --bins --tests --examples --bench '*' --quiet -- -D warnings
  # `--tests` leaves out the targets with `test = false`, and makes cargo ignore `--test`.
  cargo clippy --workspace --test '*' --quiet -- -D warnings
}

step_docs() {
  # Public documentation links to private modules, so these are included.
  RUSTDOCFLAGS="-D warnings -A rustdoc::private_intra_doc_links" cargo doc --workspace --no-deps --document-private-items --quiet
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
  promtool test rules deploy/prometheus/alerts.test.yml
}

step_chart() { deploy/kubernetes/lint.sh; }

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
