#!/usr/bin/env bash
# The checks that every change must pass. Prints how long each part took; the first failure ends the run.
#
# usage: tests/all.sh            all parts
#        tests/all.sh test       the parts of `make test`, which need only Rust, a C compiler and make
#        tests/all.sh test-ci    the parts of `make test-ci`
#        tests/all.sh PART...    only these, with the builds of an earlier run
#        tests/all.sh PART..     this part and all later ones
#
# There are two builds, and each compiles a library once: the broker without optimisation, and the simulator.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1

PARTS=(prerequisites prerequisites-ci format patches tools python book tidy build unit lints docs hashes seeds
  build-drive blackbox build-sim unit-sim blackbox-sim blackbox-timed corpus sweep deadlocks)
TEST=(prerequisites tidy build unit hashes seeds)
# After `make test`, the part `build` finds nothing to do. `deadlocks` would compile the broker once more, and is left to `make demo`.
TEST_CI=(prerequisites-ci format patches tools python book build lints docs
  build-drive blackbox build-sim unit-sim blackbox-sim blackbox-timed corpus sweep)

export SIM_PROFILE=checks
SIM=target/sim/$SIM_PROFILE/norn-sim
# The first seeds need no optimised simulator. CI uses one for them too, since its later parts need that build.
if [[ ${CI:-} ]]; then FIRST_PROFILE=$SIM_PROFILE FIRST_SIM=$SIM; else FIRST_PROFILE=dev FIRST_SIM=target/sim/debug/norn-sim; fi
AHEAD=target/ahead
JOBS=${JOBS:-$(nproc)}
# Black-box tests mostly wait for brokers, so there are more workers than a small machine has cores.
WORKERS=${WORKERS:-4}
# With huge pages in its allocator, rustc needs a tenth less time.
export MALLOC_CONF=${MALLOC_CONF:-thp:always,metadata_thp:always}
make() { command make --no-print-directory "$@"; }

# In CI, clippy compiles in place of rustc, so that lints need no build of their own. Elsewhere the tests share the build of `make run`,
# and the new lints of a later clippy cannot fail them.
with_lints_in_ci() {
  [[ ${CI:-} ]] || { "$@"; return; }
  RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-D__CLIPPY_HACKERY__warnings "$@"
}
# CLIPPY_ARGS is how `cargo clippy` passes lints on: another version of clippy may read something else.
lints_are_denied() {
  echo 'fn main() { assert!(vec![1].len() != 0) }' > target/lint.rs
  if with_lints_in_ci clippy-driver --emit=metadata -o target/lint.rmeta target/lint.rs 2> target/lint.log; then
    echo 'clippy accepts what it should deny: see with_lints_in_ci in tests/all.sh'; return 1
  fi
  grep -q 'clippy::len-zero' target/lint.log
}

# The test files that run norn-sim, themselves or through cluster/chaos.py.
tests_with_simulator() { grep -rlE '\bSIM\b|chaos\.py|import chaos' --include 'test_*.py' tests | sort; }
run_pytest() {
  NORN_TEST_BINARY=$PWD/target/debug/norn NORN_TEST_SIM=$PWD/$SIM .venv/bin/python -m pytest -q -p no:cacheprovider --durations 10 "$@"
}

part_prerequisites() { tests/prerequisites.sh test; }
part_prerequisites-ci() { tests/prerequisites.sh test-ci; }
part_format() { tests/format.sh; }
part_patches() { tests/patches.sh; }
part_tools() { tests/tools.sh; }
part_python() { tests/lint-python.sh; }
part_book() { make book; }
part_tidy() { with_lints_in_ci make tidy; }
# The tests come first: they need nearly all that the binaries do, and give cargo more to compile side by side.
part_build() { with_lints_in_ci make unit ARGS=--no-run && with_lints_in_ci make build-quick; }
part_build-drive() { with_lints_in_ci make build-drive; }
part_unit() { with_lints_in_ci make unit ARGS=--no-fail-fast; }
part_lints() {
  if [[ ${CI:-} ]]; then
    lints_are_denied && part_build || return
  else
    "${CARGO:-cargo}" clippy --locked --workspace --exclude norn-sim --all-targets -- -D warnings || return
  fi
  with_lints_in_ci make lint-standalone
}
part_docs() { with_lints_in_ci make lint-docs; }
# This builds norn-sim, and none of the simulator's other tests.
part_hashes() { sim/cargo.sh test --profile $FIRST_PROFILE --locked --test hashes "$@"; }
# The results of sweeps stay, so that CI can make pages of the failures.
part_seeds() { rm -rf target/sweep && mkdir target/sweep && $FIRST_SIM sweep --seeds 1..21 --jobs "$JOBS" --json target/sweep/first.json; }
part_blackbox() { run_pytest -m 'not timed' -n "$WORKERS" --dist worksteal $(tests_with_simulator | sed 's/^/--ignore=/') tests; }
# Clippy compiles these tests, and with them the code under cfg(madsim): see sim/rustc-for-tests.sh.
# Cargo repeats the warnings of what it has compiled before.
part_build-sim() {
  CARGO_TERM_COLOR=never make unit-sim ARGS=--no-run 2>&1 | tee target/build-sim.log || return 1
  ! grep -E '^warning: `norn.* generated [0-9]+ warning' target/build-sim.log
}
# The long searches of the quorum do no I/O, so this build would only repeat what the part `unit` has done.
part_unit-sim() { make unit-sim ARGS='--no-fail-fast -- --skip founding::histories --skip histories::raft_is_safe'; }
part_blackbox-sim() { run_pytest -m 'not timed' -n 3 --dist loadfile $(tests_with_simulator); }
# Tests about time or memory run one by one, and run_part lets the work in the background end first.
part_blackbox-timed() { run_pytest -m timed tests; }
# Behind the black-box tests, a tape gets a fraction of a core. At the usual limit, the longest would start again.
part_corpus() { $SIM corpus run --jobs "$JOBS" --wall-limit 900; }
# Skips the seeds that the same binary has passed in the part `seeds`. The requirements of a sweep apply to all hundred.
part_sweep() {
  mkdir -p target/sweep && rm -f target/sweep/fixed.json
  [[ $FIRST_SIM != "$SIM" || ! -f target/sweep/first.json ]] || cp target/sweep/first.json target/sweep/fixed.json
  $SIM sweep --seeds 1..101 --jobs "$JOBS" --json target/sweep/fixed.json --resume
}
part_deadlocks() { make deadlocks; }

# The simulator's work runs ahead in the background, on the cores that other parts leave idle. ahead_of_PART ends before PART begins.
# The part that needs a build repeats it, and reports its errors.
ahead_of_hashes() {
  part_hashes --no-run || return
  # The unit tests leave a core idle for a while, and `make test-ci` needs these executables.
  [[ -z ${CI:-} ]] || nice -n 19 make unit-sim ARGS='--lib --no-run'
}
# Tapes and seeds can run at a low priority: their time is virtual, and a hang counts only once it is confirmed with longer limits.
ahead_of_build-sim() {
  make unit-sim ARGS=--no-run || return
  ! is_pending deadlocks || make deadlocks ARGS=--check
  for part in corpus sweep; do
    is_pending $part || continue
    "part_$part" > $AHEAD/$part.log 2>&1
    echo $? > $AHEAD/$part.status
  done
}
is_pending() { [[ " ${pending[*]} " == *" $1 "* ]]; }

start_ahead() {
  for awaited in hashes build-sim; do
    is_pending $awaited || continue
    # In a process group of its own, so that its children end with this script.
    set -m; "ahead_of_$awaited" > $AHEAD/$awaited.log 2>&1 < /dev/null & ahead=$!; set +m
    trap 'kill -- -$ahead 2> /dev/null' EXIT
    return
  done
}

run_part() {
  if [[ -z $ahead && $1 =~ ^(format|patches|tools|python|book|tidy|build|unit|lints|docs|build-drive|blackbox)$ ]]; then
    start_ahead
  elif [[ $ahead && ($1 == "$awaited" || $1 == blackbox-timed) ]]; then
    echo "waiting for the work in the background: $AHEAD/*.log"
    wait "$ahead"
    ahead=''; trap - EXIT
  fi
  # The simulator's build is the longest chain, so it yields only to tests, which have time limits.
  [[ -z $ahead || ! $1 =~ ^(unit|blackbox)$ ]] || renice -n 10 -g "$ahead" &> /dev/null

  if [[ -f $AHEAD/$1.status ]]; then
    cat "$AHEAD/$1.log"
    return "$(< "$AHEAD/$1.status")"
  fi
  if [[ $ahead && $1 =~ ^(tidy|build)$ ]]; then
    # The simulator's build mostly has one thread. Unless it gets a whole core, it ends last and leaves the others idle.
    (renice -n 5 -p $BASHPID &> /dev/null; "part_$1")
    return
  fi
  "part_$1"
}

pending=()
for name in "$@"; do
  case $name in
    test) pending+=("${TEST[@]}"); continue ;;
    test-ci) pending+=("${TEST_CI[@]}"); continue ;;
  esac
  if [[ " ${PARTS[*]} " != *" ${name%..} "* ]]; then
    echo "there is no part $name; the parts are: ${PARTS[*]}" >&2; exit 2
  fi
  for i in "${!PARTS[@]}"; do
    if [[ $name == "${PARTS[i]}" ]]; then pending+=("$name"); elif [[ $name == "${PARTS[i]}.." ]]; then pending+=("${PARTS[@]:i}"); fi
  done
done
(($#)) || pending=("${PARTS[@]}")

rm -rf $AHEAD && mkdir -p $AHEAD
times='' ahead='' awaited=''
while ((${#pending[@]})); do
  name=${pending[0]} began=$SECONDS
  pending=("${pending[@]:1}")
  printf '\n== %s\n' "$name"
  run_part "$name"; status=$?
  times+=$(printf '\n%5d s  %s' $((SECONDS - began)) "$name")
  ((status == 0)) || break
done
printf '%s\n%5d s  in all\n' "$times" "$SECONDS"
((status == 0)) || { echo "FAILED: $name. Repeat it with: tests/all.sh $name"; exit 1; }
