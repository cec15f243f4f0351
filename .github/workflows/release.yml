# Builds the packages of a tag such as v1.2.3, installs and tests them, and attaches them to a draft release.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  packages:
    # The binaries need a C library at least as new as this system's.
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    defaults:
      run:
        # Naming the shell turns on `pipefail`.
        shell: bash
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Check that the tag names a recorded release
        run: |
          set -x
          version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
          test "$GITHUB_REF_NAME" = "v$version"
          test -d "tests/releases/$version"
          grep -Fx "## $version" CHANGELOG.md
      # No cache is used, so that no other workflow can put anything into a release.
      - name: Install Rust and wrk
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal --component llvm-tools
          rustup default "$version"
          sudo apt-get update
          sudo apt-get install --yes --no-install-recommends wrk python3-venv
      - uses: actions/setup-node@v4
        with:
          node-version-file: clients/typescript/package.json
      - name: Build
        run: deploy/packages/build.sh | tee "$RUNNER_TEMP/log"
      # Installing the Debian package needs root.
      - name: Install and pay
        run: sudo env "PATH=$PATH" "HOME=$HOME" deploy/packages/test.sh target/programs | tee -a "$RUNNER_TEMP/log"
      - name: Check that nothing was skipped
        run: if grep '^skipped:' "$RUNNER_TEMP/log"; then exit 1; fi
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/packages
          if-no-files-found: error

  # Only this job may write, and it runs no code of the project or its dependencies.
  draft:
    needs: packages
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: packages
      - name: Draft the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          sha256sum --check SHA256SUMS
          gh release create "$GITHUB_REF_NAME" ./* --draft --verify-tag --title "Drachma ${GITHUB_REF_NAME#v}" \
            --notes "See the [changelog]($GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/CHANGELOG.md)."
