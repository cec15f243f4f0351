#!/usr/bin/env bash
# Builds the drivers of the clients, for the upgrade in tests/cluster/releases/upgrade/.
#
#   build.sh DIRECTORY
#
# DIRECTORY has a copy of clients/, and gets the programs `python`, `typescript` and `go`. One whose tools are missing is
# left out, and the test reports that.
set -euo pipefail
cd "$1"
drivers=$PWD/clients/tests/drivers

# launcher NAME COMMAND...
launcher() {
  printf '#!/usr/bin/env bash\nexec%s\n' "$(printf ' %q' "${@:2}")" >"$1"
  chmod +x "$1"
}

if "${PYTHON:-python3}" -c 'import ensurepip' 2>/dev/null; then
  "${PYTHON:-python3}" -m venv venv
  venv/bin/pip install --quiet --disable-pip-version-check ./clients/python
  launcher python "$PWD/venv/bin/python" "$drivers/driver.py"
fi

# Within their packages, these two find the client under its name.
if command -v npm >/dev/null; then
  cp "$drivers/driver.ts" clients/typescript/driver.mts
  (cd clients/typescript && npm ci --no-audit --no-fund --silent)
  launcher typescript node "$PWD/clients/typescript/driver.mts"
fi

if command -v go >/dev/null; then
  install -D -m 644 "$drivers/driver.go" clients/go/driver/main.go
  CGO_ENABLED=0 go build -C clients/go -buildvcs=false -o "$PWD/go" ./driver
fi
