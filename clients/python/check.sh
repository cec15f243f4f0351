#!/usr/bin/env bash
# Checks the Python client with ruff, mypy and pytest, in the environment DRACHMA_VENV, or one that it creates in .venv. The tests
# on a real node need openssl, and DRACHMA_BIN or target/debug/drachma.
set -euo pipefail
cd "$(dirname "$0")"

venv=${DRACHMA_VENV:-.venv}
[ -x "$venv/bin/python" ] || "${PYTHON:-python3}" -m venv "$venv"
"$venv/bin/pip" install --quiet --disable-pip-version-check --editable '.[dev]'

"$venv/bin/python" ../generate.py --check python
"$venv/bin/ruff" format --check .
"$venv/bin/ruff" check .
"$venv/bin/mypy"
"$venv/bin/pytest" -q "$@"
