# Checks the dependencies for known vulnerabilities. It also runs daily, because advisories appear without any commit.
name: advisories

on:
  push:
    branches: [main]
  pull_request:
    paths: [Cargo.lock, .cargo/deny.toml]
  schedule:
    - cron: "17 5 * * *"

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-deny@0.19.0
      - run: cargo deny --locked --workspace check advisories
