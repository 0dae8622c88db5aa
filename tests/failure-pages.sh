#!/usr/bin/env bash
# Writes the report page of the first five failed runs in the results of sweeps. Needs jq and npm.
#
#     tests/failure-pages.sh NORN_SIM DIRECTORY SWEEP.json...
set -euo pipefail
sim=$1 pages=$2
shift 2
"$(dirname "$0")/../sim/chart.sh"

failed='limit(5; inputs | select(.seed and .verdict != "pass")) | "\(.seed) \(.fork // "")"'
jq -nr "$failed" "$@" | while read -r seed fork; do
  # The exit status is the verdict of the run, which is known to have failed.
  "$sim" report --seed "$seed" ${fork:+--fork "$fork"} -o "$pages/seed-$seed${fork:+-${fork//\//-}}.html" || true
done
