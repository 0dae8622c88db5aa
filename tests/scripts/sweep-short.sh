#!/usr/bin/env bash
# A hundred fixed seeds, then a hundred that depend on the commit. Both must pass. A failure is
# printed with the command that reproduces it.
set -euo pipefail
cd "$(dirname "$0")/../.."

sim=target/sim/release/norn-sim
jobs=${JOBS:-$(nproc)}
commit=$(git rev-parse HEAD 2>/dev/null || echo 0)
first=$(( 0x$(printf '%s' "${commit:0:7}") * 1000 ))

# The results stay, so that CI can make pages of the failures.
results=target/sweep
rm -rf "$results" && mkdir -p "$results"

"$sim" sweep --seeds 1..101 --jobs "$jobs" --json "$results/fixed.json"
echo "seeds of commit $commit"
"$sim" sweep --seeds "$first..$((first + 100))" --jobs "$jobs" --json "$results/commit.json"
echo "both together must have applied each kind of fault, and met the probes"
"$sim" merge "$results"/*.json
