#!/usr/bin/env bash
# Checks the Python client with ruff, mypy and pytest, in the environment DRACHMA_VENV, or one that it creates in .venv. Tests on
# real clusters use DRACHMA_BIN, or target/release/drachma; without a binary they are skipped.
set -euo pipefail
cd "$(dirname "$0")"

venv=${DRACHMA_VENV:-.venv}
[ -x "$venv/bin/python" ] || "${PYTHON:-python3}" -m venv "$venv"
"$venv/bin/pip" install --quiet --disable-pip-version-check --editable '.[dev]'

"$venv/bin/ruff" format --check .
"$venv/bin/ruff" check .
"$venv/bin/mypy"
"$venv/bin/pytest" -q "$@"
