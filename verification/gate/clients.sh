# The clients in other languages, the HTTP API's schema, and the console.
#
# If DRACHMA_VENV is the absolute path of a Python environment, the Python steps use it, and never skip.

venv=${DRACHMA_VENV:-$PWD/clients/python/.venv}

# So that pytest gives the reasons for its skips.
export PYTEST_ADDOPTS="${PYTEST_ADDOPTS:-} -rfEs"

step_typescript() {
  command -v npm >/dev/null || skip "there is no npm (install Node.js 26)"
  clients/generate.py --check typescript
  (cd clients/typescript && npm ci --no-audit --no-fund --silent && npm test --silent)
}

step_go() {
  command -v go >/dev/null || skip "there is no go (conda-forge has it)"
  clients/generate.py --check go
  (cd clients/go && export CGO_ENABLED=0 && diff <(gofmt -d .) /dev/null && go test -count=1 -v | grep -vE '^ *(===|--- PASS)')
}

# The Python client, and the lints of all other Python scripts.
step_python() {
  if [ -z "${DRACHMA_VENV:-}" ] && ! "${PYTHON:-python3}" -c 'import ensurepip' 2>/dev/null; then
    skip "there is no python3 with venv"
  fi
  build_optimised
  DRACHMA_BIN=$(realpath "$drachma") clients/python/check.sh
  local scripts=(bench clients/tests clients/generate.py deploy examples/postgres)
  "$venv/bin/ruff" format --check --no-cache --config clients/tests/ruff.toml "${scripts[@]}"
  "$venv/bin/ruff" check --no-cache --config clients/tests/ruff.toml "${scripts[@]}"
}

# The cases that all four clients share, and the code of the recipes. It uses what the steps python and typescript have built.
step_clients() {
  [ -x "$venv/bin/pytest" ] || skip "run the step python first"
  build_optimised
  DRACHMA_BIN=$(realpath "$drachma") "$venv/bin/pytest" -q clients/tests -k 'not generate'
}

# The Java client of docs/guides/http.md#generate-a-client.
step_generated() {
  command -v javac >/dev/null && [ -x "$venv/bin/pytest" ] || skip "it needs javac, and the step python"
  "$venv/bin/pip" install --quiet --disable-pip-version-check openapi-generator-cli==7.26.0
  build_optimised
  DRACHMA_BIN=$(realpath "$drachma") "$venv/bin/pytest" -q clients/tests -k generate
}

# Schemathesis against a real cluster.
step_openapi() {
  local schemathesis=${DRACHMA_VENV:+$DRACHMA_VENV/bin/}schemathesis
  command -v "$schemathesis" >/dev/null || skip "there is no schemathesis (pip install -r tests/openapi/requirements.txt)"
  build_optimised
  SCHEMATHESIS=$schemathesis tests/openapi/check.sh "$drachma" --seed "$seed"
}

step_console() {
  local browser
  browser=$(command -v chromium || command -v google-chrome) && command -v node >/dev/null ||
    skip "there is no chromium or no node (install Chromium and Node.js 26)"
  build_optimised
  node tests/console/run.mjs "$drachma" "$browser"
  node tests/console/reports.mjs "$drachma" "$browser"
  command -v hledger >/dev/null || skip "there is no hledger to compare the months with (Debian: apt-get install hledger)"
  node tests/console/calendars.mjs "$drachma" "$browser"
}
