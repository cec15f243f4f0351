name: check

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: check-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      # The oldest supported version. A fixed one also keeps new lints from failing unrelated changes.
      - name: Install Rust
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal --component clippy,rustfmt
          rustup default "$version"
      - uses: Swatinem/rust-cache@v2
      - uses: actions/setup-node@v4
        with:
          node-version-file: clients/typescript/package.json
      - uses: taiki-e/install-action@v2
        with:
          tool: mdbook@0.5.2,cargo-deny@0.19.0
      - uses: azure/setup-helm@v4
        with:
          version: v4.2.0
      # Without these, the gate would skip the Python tests, the alert rules and this file.
      - name: Install the other programs
        run: |
          sudo apt-get update
          sudo apt-get install --yes --no-install-recommends python3-venv prometheus hledger
          go install github.com/rhysd/actionlint/cmd/actionlint@v1.7.12
          echo "$(go env GOPATH)/bin" >> "$GITHUB_PATH"
      - run: ./check.sh
