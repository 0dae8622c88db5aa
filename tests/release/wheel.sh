#!/usr/bin/env bash
# Installs a wheel in an empty virtual environment outside the checkout, and runs the manual's pytest example there.
#
# usage: tests/release/wheel.sh WHEEL
set -euo pipefail
(($# == 1)) || { echo 'usage: tests/release/wheel.sh WHEEL' >&2; exit 2; }
wheel=$(realpath -e "$1")
root=$(realpath "$(dirname "$0")/../..")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

fail() {
  echo "FAILED: $1" >&2
  exit 1
}

unset PYTHONPATH PYTEST_ADDOPTS NORN_DEV_URL
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --constraint "$root/tests/requirements.txt" "$wheel" pytest confluent-kafka
# Neither Rust nor another `norn` from the caller's PATH may help.
PATH=$work/venv/bin:/usr/bin:/bin

version=$(python -c 'from importlib.metadata import version; print(version("norn-broker"))')
[[ $(norn --version) == "norn $version" ]] || fail "the wheel has version $version, and its program is $(norn --version)"
"$root/deploy/release/check-glibc.sh" venv/bin/norn
"$root/tests/release/program.sh" "$work/venv/bin/norn"

# shellcheck disable=SC2016 # The backticks are Markdown.
sed -n '/^# test_orders.py$/,/^```$/p' "$root/docs/testing.md" | sed '$d' > test_orders.py
pytest --quiet test_orders.py

# The manual says that the test fails without idempotence, and that the report names the duplicate.
sed -i 's/"enable.idempotence": True/"enable.idempotence": False/' test_orders.py
if pytest --quiet test_orders.py > output; then
  fail 'the example passes without idempotence'
fi
grep 'duplicated: 1 record of orders-0' output || fail "the report lacks the duplicate: $(cat output)"
echo "passed: $wheel"
