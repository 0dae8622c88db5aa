#!/usr/bin/env bash
# Keeps the tapes, shrunk tapes and pages of the failures in the results of sweeps: see sim/failures.py. Pages need npm.
#
# usage: tests/scripts/failure-pages.sh [--minutes N] NORN_SIM DIRECTORY SWEEP.json...
set -euo pipefail
tools=$(dirname "$0")/../../sim

# Tapes need no chart library.
timeout 120 "$tools/chart.sh" >&2 || echo 'No pages can be written without the chart library.' >&2
exec python3 "$tools/failures.py" "$@"
