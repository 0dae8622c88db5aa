#!/usr/bin/env bash
# Installs the chart library of the report page into target/chart, where norn-sim reads it. Does nothing if it is there.
set -euo pipefail
cd "$(dirname "$0")/.."
page=sim/src/timeline/page
chart=target/chart

if [[ -f $chart/echarts.min.js ]] && cmp -s $page/package-lock.json $chart/package-lock.json; then
  exit
fi
fail() { echo "The simulator's pages need a chart library, but $1." >&2; exit 1; }
command -v npm > /dev/null || fail 'npm is missing: install Node.js with npm'

# The files are moved into place when they are complete, since another run may install or read them meanwhile.
mkdir -p $chart
work=$(mktemp -d $chart/install.XXXXXX)
trap 'rm -rf "$work"' EXIT
cp $page/package.json $page/package-lock.json "$work"
(cd "$work" && npm ci --ignore-scripts --prefer-offline --no-audit --no-fund > /dev/null) ||
  fail '`npm ci` failed: check the connection to the npm registry'
mv "$work/node_modules/echarts/dist/echarts.min.js" "$work/package-lock.json" $chart
