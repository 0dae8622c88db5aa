#!/usr/bin/env bash
# Checks that the patches of all known bugs apply. Compiles nothing.
set -uo pipefail
cd "$(dirname "$0")/../.." || exit 1
# Within another project's repository, git would skip the files of a patch.
GIT_CEILING_DIRECTORIES=$(dirname "$PWD")
export GIT_CEILING_DIRECTORIES

failed=0
shopt -s nullglob
for patch in sim/mutants/*.patch; do
  git apply --check "$patch" || { echo "$patch does not apply"; failed=1; }
done
tests/scripts/model-mutants.sh --check && exit $failed
