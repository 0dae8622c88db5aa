#!/usr/bin/env bash
# Everything that CI checks. Prints how long each part took; the first failure ends the run.
set -uo pipefail
cd "$(dirname "$0")/.."

names=(); times=()
part() { # NAME COMMAND...
  local name=$1 started=$SECONDS; shift
  printf '\n== %s\n' "$name"
  if ! "$@"; then
    printf '\nFAILED: %s (after %d s)\n' "$name" $((SECONDS - started)); summary; exit 1
  fi
  names+=("$name"); times+=($((SECONDS - started)))
}
summary() {
  printf '\n'
  for i in "${!names[@]}"; do printf '%5d s  %s\n' "${times[$i]}" "${names[$i]}"; done
  printf '%5d s  in all\n' "$SECONDS"
}

# Tests are compiled by clippy in place of rustc, so that lints need no builds of their own (`make clippy` is for developers).
with_lints() {
  RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-D__CLIPPY_HACKERY__warnings "$@"
}
# Cargo's own way to pass the lints on: another version of clippy may read something else.
lints_are_denied() {
  mkdir -p target && echo 'fn main() { assert!(vec![1].len() != 0) }' > target/lint.rs
  if with_lints clippy-driver --emit=metadata -o target/lint.rmeta target/lint.rs 2> target/lint.log; then
    echo 'clippy accepts what it should deny: see with_lints in tests/all.sh'; return 1
  fi
  grep -q 'clippy::len-zero' target/lint.log
}

# Compiles for later parts on the cores that earlier ones leave idle, as linking and the black-box tests do. Only compilers run here,
# since they have no time limits. The part that needs a build repeats it, and reports its errors.
compile_ahead() {
  renice -n 19 -p $BASHPID
  make build-sim && with_lints make unit-sim ARGS=--no-run && make mutants-quick ARGS=--check
}
wait_for_compilers() {
  wait $ahead || echo 'a compilation has failed: the next parts say why'
}

part 'format' tests/format.sh
part 'promises of the tree' make --no-print-directory tidy
part 'known bugs of the model tests apply' tests/model-mutants.sh --check
# In a process group of its own, so that its compilers end with this script.
set -m; compile_ahead > target/compile-ahead.log 2>&1 < /dev/null & ahead=$!; set +m
trap 'kill -- -$ahead 2> /dev/null' EXIT
part 'build' make --no-print-directory build
part 'lints are denied' lints_are_denied
part 'lints, unit and property tests' with_lints make --no-print-directory unit
part 'clients for the black-box tests' make --no-print-directory tools
part 'build of the simulation' make --no-print-directory build-sim
part 'black-box tests' make --no-print-directory blackbox
part 'page of a run' make --no-print-directory page-test
part 'compilation for the simulation' wait_for_compilers
part 'lints and unit tests of the simulation' with_lints make --no-print-directory unit-sim
part 'kept tapes' make --no-print-directory corpus
part 'sweep' make --no-print-directory sweep-short
part 'known bugs, put back' make --no-print-directory mutants-quick
summary
