#!/usr/bin/env bash
# Runs a seed or a tape for `make seed`, which has built the simulator. With mutants, it first builds a copy that has them.
#
# usage: sim/seed.sh PROFILE [MUTANT[,MUTANT...]] OPTIONS OF `norn-sim run`...
set -euo pipefail
profile=$1
mutants=${2:-${NORN_MUTANT:-}}
shift 2
if (($# == 0)); then
  echo 'Name a seed or a tape: make seed SEED=1, or make seed TAPE=FILE' >&2
  exit 2
fi

simulator=target/sim/${profile/#dev/debug}/norn-sim
if [[ $mutants ]]; then
  IFS=, read -ra names <<< "$mutants"
  "$simulator" mutants --lean --profile "$profile" --check "${names[@]}"
  simulator=target/mutants/lean/bin/norn-sim
  # A mutant that cannot share a build has an executable of its own.
  if grep -qs '^build: own' "sim/mutants/$mutants.patch"; then
    simulator+=-$mutants
  fi
  export NORN_MUTANT=$mutants
fi
exec "$simulator" run "$@"
