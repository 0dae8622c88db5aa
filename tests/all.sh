#!/usr/bin/env bash
# The checks that every change must pass, cheapest first. Prints how long each part took; the first failure ends the run.
#
# usage: tests/all.sh            all parts
#        tests/all.sh PART...    only these, with the builds of an earlier run
#        tests/all.sh PART..     this part and all later ones
#
# There are two builds, and each compiles a library once: the broker without optimisation, and the optimised simulator.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1

PARTS=(prerequisites format patches tools python tidy build unit blackbox build-sim unit-sim blackbox-sim corpus sweep deadlocks)
SIM=target/sim/release/norn-sim
JOBS=${JOBS:-$(nproc)}
make() { command make --no-print-directory "$@"; }

# Clippy compiles in place of rustc, so that lints need no build of their own.
with_lints() {
  RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-D__CLIPPY_HACKERY__warnings "$@"
}
# CLIPPY_ARGS is how `cargo clippy` passes lints on: another version of clippy may read something else.
lints_are_denied() {
  echo 'fn main() { assert!(vec![1].len() != 0) }' > target/lint.rs
  if with_lints clippy-driver --emit=metadata -o target/lint.rmeta target/lint.rs 2> target/lint.log; then
    echo 'clippy accepts what it should deny: see with_lints in tests/all.sh'; return 1
  fi
  grep -q 'clippy::len-zero' target/lint.log
}

# The test files that run norn-sim, themselves or through cluster/chaos.py.
tests_with_simulator() { grep -rlE '\bSIM\b|chaos\.py|import chaos' --include 'test_*.py' tests | sort; }
run_pytest() {
  NORN_TEST_BINARY=$PWD/target/debug/norn .venv/bin/python -m pytest -q -p no:cacheprovider -n 3 --durations 10 "$@"
}

part_prerequisites() { tests/prerequisites.sh; }
part_format() { tests/format.sh; }
part_patches() { tests/patches.sh; }
part_tools() { tests/tools.sh; }
part_python() { tests/lint-python.sh; }
part_tidy() { with_lints make tidy; }
part_build() { lints_are_denied && with_lints make build-quick build-drive && with_lints make unit ARGS=--no-run; }
part_unit() { with_lints make unit ARGS=--no-fail-fast; }
part_blackbox() { run_pytest --dist worksteal $(tests_with_simulator | sed 's/^/--ignore=/') tests; }
# Cargo repeats the warnings of what it has compiled before.
part_build-sim() {
  CARGO_TERM_COLOR=never make unit-sim ARGS=--no-run 2>&1 | tee target/build-sim.log || return 1
  ! grep -E '^warning: `norn.* generated [0-9]+ warning' target/build-sim.log
}
part_unit-sim() { make unit-sim ARGS=--no-fail-fast; }
part_blackbox-sim() { run_pytest --dist loadfile $(tests_with_simulator); }
part_corpus() { $SIM corpus run --jobs "$JOBS"; }
# The results stay, so that CI can make pages of the failures.
part_sweep() { rm -rf target/sweep && mkdir target/sweep && $SIM sweep --seeds 1..101 --jobs "$JOBS" --json target/sweep/fixed.json; }
part_deadlocks() { make deadlocks; }

# Compiles for the simulator on the cores that other parts leave idle, as the black-box tests do. Only compilers run here, since they have
# no time limits. The part that needs a build repeats it, and reports its errors.
compile_ahead() {
  renice -n 19 -p $BASHPID
  make unit-sim ARGS=--no-run && make deadlocks ARGS=--check
}

selected=()
for name in "$@"; do
  if [[ " ${PARTS[*]} " != *" ${name%..} "* ]]; then
    echo "there is no part $name; the parts are: ${PARTS[*]}" >&2; exit 2
  fi
  for i in "${!PARTS[@]}"; do
    if [[ $name == "${PARTS[i]}" ]]; then selected+=("$name"); elif [[ $name == "${PARTS[i]}.." ]]; then selected+=("${PARTS[@]:i}"); fi
  done
done
(($#)) || selected=("${PARTS[@]}")

mkdir -p target
times='' ahead=''
for name in "${selected[@]}"; do
  began=$SECONDS
  printf '\n== %s\n' "$name"
  if [[ -z $ahead && $name =~ ^(tools|python|tidy|build|unit|blackbox)$ && " ${selected[*]} " == *" $name "*"build-sim "* ]]; then
    # In a process group of its own, so that its compilers end with this script.
    set -m; compile_ahead > target/compile-ahead.log 2>&1 < /dev/null & ahead=$!; set +m
    trap 'kill -- -$ahead 2> /dev/null' EXIT
  elif [[ $ahead && $name == build-sim ]]; then
    echo 'waiting for the compilers: target/compile-ahead.log'
    wait "$ahead"
    trap - EXIT
  fi
  "part_$name"; status=$?
  times+=$(printf '\n%5d s  %s' $((SECONDS - began)) "$name")
  ((status == 0)) || break
done
printf '%s\n%5d s  in all\n' "$times" "$SECONDS"
((status == 0)) || { echo "FAILED: $name. Repeat it with: tests/all.sh $name"; exit 1; }
