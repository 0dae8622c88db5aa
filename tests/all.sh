#!/usr/bin/env bash
# The checks that every change must pass. Prints how long each part took; the first failure ends the run.
#
# usage: tests/all.sh            all parts
#        tests/all.sh test       the parts of `make test`, which need only what the build needs
#        tests/all.sh test-sim   the parts of `make test-sim`, which need the same
#        tests/all.sh test-ci    the parts of `make test-ci`
#        tests/all.sh PART...    only these, with the builds of an earlier run
#        tests/all.sh PART..     this part and all later ones
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1

TEST=(prerequisites build unit)
TEST_SIM=(prerequisites build-sim unit-sim seeds corpus)
TEST_CI=(prerequisites-ci format patches tools python book lints docs races build-drive await-sim lints-sim blackbox blackbox-sim blackbox-timed)
PARTS=("${TEST[@]}" "${TEST_SIM[@]:1}" "${TEST_CI[@]}")

if [[ ${NORN_TEST_GATE:-} ]]; then
  # With CI set, a skipped test fails.
  export NORN_TEST_SIZE=${NORN_TEST_SIZE:-medium} CARGO_INCREMENTAL=0 CI=${CI:-1}
fi
export SIM_PROFILE=checks
SIM=target/sim/$SIM_PROFILE/norn-sim
JOBS=${JOBS:-$(nproc)}
# Black-box tests mostly wait for brokers, so there are more workers than a small machine has cores.
WORKERS=${WORKERS:-5}
make() { command make --no-print-directory "$@"; }

# Most of an optimised build's speed comes from inlining small functions and keeping their values in registers. These flags add only
# those passes to `opt-level=0`, which saves the tests more time than it costs. LLVM inlines only within a codegen unit.
# The simulator does not use them: its seeds would lose more time than its build saves.
LIGHT_OPTIMISATION='-Ccodegen-units=1'
LIGHT_OPTIMISATION+=' -Cpasses=function(sroa),cgscc(inline,function(sroa,early-cse,simplifycfg)),globaldce'
LIGHT_OPTIMISATION+=' -Cllvm-args=-inline-threshold=30 -Cllvm-args=-inlinehint-threshold=100'

# Runs a command that builds the broker. Outside the gate, that is the build of `make run`, and a later clippy cannot fail the tests.
# The gate compiles everything once. So clippy replaces rustc there, which saves a build for the lints, and light optimisation pays off.
broker_build() {
  [[ ${NORN_TEST_GATE:-} ]] || { "$@"; return; }
  RUSTFLAGS=$LIGHT_OPTIMISATION RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-D__CLIPPY_HACKERY__warnings "$@"
}
# CLIPPY_ARGS is how `cargo clippy` passes lints on: another version of clippy may read something else.
lints_are_denied() {
  echo 'fn main() { assert!(vec![1].len() != 0) }' > target/lint.rs
  if broker_build clippy-driver --emit=metadata -o target/lint.rmeta target/lint.rs 2> target/lint.log; then
    echo 'clippy accepts what it should deny: see broker_build in tests/all.sh'; return 1
  fi
  grep -q 'clippy::len-zero' target/lint.log
}

# All tests of `make unit-sim` except the broker's unit tests: those need no simulator, and take minutes to compile.
simulated_tests() {
  sim/cargo.sh test --profile $SIM_PROFILE --locked --bins --test '*' "$@" && sim/cargo.sh test-libraries --profile $SIM_PROFILE --locked "$@"
}

# The test files that run norn-sim, themselves or through tests/cluster/chaos.py.
tests_with_simulator() { grep -rlE '\bSIM\b|chaos\.py|import chaos' --include 'test_*.py' tests | sort; }
run_pytest() {
  NORN_TEST_BINARY=$PWD/target/debug/norn NORN_TEST_SIM=$PWD/$SIM \
    .venv/bin/python -m pytest -q -p no:cacheprovider --durations 5 --cpu-times "${CPU_TIMES:-15}" "$@"
}

part_prerequisites() { tests/scripts/prerequisites.sh test; }
# The tests come first: they need nearly all that the binaries do, and give cargo more to compile side by side.
# In the gate the simulator's build runs beside this one, mostly in one thread. Unless that gets a whole core, it ends last and alone.
part_build() (
  [[ -z ${NORN_TEST_GATE:-} ]] || renice -n 5 -p $BASHPID > /dev/null
  broker_build make unit ARGS=--no-run && broker_build make build-quick
)
# Light optimisation inlines without sharing stack slots, so the parser of the command line outgrows a test's 2 MiB.
# The gate has compiled everything by now, and its tests get the stack of a main thread, on which that parser runs.
part_unit() (
  [[ -z ${NORN_TEST_GATE:-} ]] || export RUST_MIN_STACK=$((8 << 20))
  broker_build make unit ARGS=--no-fail-fast
)
part_build-sim() { simulated_tests --no-run; }
# The long searches of the quorum do no I/O, so this build would only repeat what the part `unit` has done.
# The tests of isolation take minutes, so only the nightly `make unit-sim` runs them.
part_unit-sim() { simulated_tests --no-fail-fast -- --skip bootstrap::histories --skip histories::raft_is_safe --skip run::isolation; }
# The results stay, so that CI can keep the tapes of the failures.
part_seeds() {
  rm -rf target/sweep && mkdir target/sweep &&
    $SIM sweep --seeds 1..41 --jobs "$JOBS" --json target/sweep/fixed.json &&
    $SIM sweep --seeds 10021..10037 --dense --jobs "$JOBS" --json target/sweep/dense.json
}
# Beside `make test`, a tape gets a fraction of a core. At the usual limit, the longest would start again.
# A search for a rare probe can take 20 runs of a tape, so only the nightly `make mutants` does that.
part_corpus() {
  local tapes
  mapfile -t tapes < <(basename -s .json sim/corpus/*.json | grep -vxFf tests/slow-tapes.txt)
  $SIM corpus run --quick --jobs "$JOBS" --wall-limit 900 "${tapes[@]}"
}

part_prerequisites-ci() { tests/scripts/prerequisites.sh test-ci; }
part_format() { tests/scripts/format.sh; }
part_patches() { tests/scripts/patches.sh; }
part_tools() { tests/scripts/tools.sh; }
part_python() { tests/scripts/lint-python.sh; }
part_book() { make book; }
part_lints() {
  if [[ ${NORN_TEST_GATE:-} ]]; then
    lints_are_denied && part_build || return
  else
    "${CARGO:-cargo}" clippy --locked --workspace --exclude norn-sim --all-targets -- -D warnings || return
  fi
  broker_build make lint-standalone
}
part_docs() { broker_build make lint-docs; }
part_races() { make race-test; }
part_build-drive() { broker_build make build-quick build-drive; }
# The gate runs `make test-sim` beside all earlier parts, and it holds this lock. The later parts need its build, and both cores.
part_await-sim() { [[ -z ${NORN_TEST_GATE:-} ]] || flock target/test-sim.lock cat target/test-sim.log; }
part_blackbox() { run_pytest -m 'not timed' -n "$WORKERS" --dist worksteal $(tests_with_simulator | sed 's/^/--ignore=/') tests; }
# Clippy compiles the simulator's tests, and with them the code under cfg(madsim): see sim/rustc-for-tests.sh.
# Cargo repeats the warnings of what it has compiled before.
part_lints-sim() {
  CARGO_TERM_COLOR=never part_build-sim 2>&1 | tee target/build-sim.log || return 1
  ! grep -E '^warning: `norn.* generated [0-9]+ warning' target/build-sim.log
}
part_blackbox-sim() { run_pytest -m 'not timed' -n 3 --dist loadfile $(tests_with_simulator); }
# Tests about time or memory run one by one.
part_blackbox-timed() { run_pytest -m timed tests; }

# The largest crates take a compiler 3 to 5.5 GB each, and cargo would start one on each core. The gate runs two builds at once.
limit_compilers_by_memory() {
  local kib limit compilers
  kib=$(sed -n 's/^MemTotal: *\([0-9]*\) kB/\1/p' /proc/meminfo)
  for file in /sys/fs/cgroup/memory.max /sys/fs/cgroup/memory/memory.limit_in_bytes; do
    limit=$(cat $file 2> /dev/null)
    if [[ $limit =~ ^[0-9]+$ ]] && ((limit / 1024 < kib)); then kib=$((limit / 1024)); fi
  done
  [[ -z ${NORN_TEST_GATE:-} ]] || kib=$((kib / 2))
  compilers=$((kib / (4500 << 10)))
  if ((compilers < $(nproc))); then export CARGO_BUILD_JOBS=$((compilers > 0 ? compilers : 1)); fi
}

pending=()
for name in "$@"; do
  case $name in
    test) pending+=("${TEST[@]}"); continue ;;
    test-sim) pending+=("${TEST_SIM[@]}"); continue ;;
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

mkdir -p target
[[ ${CARGO_BUILD_JOBS:-} ]] || limit_compilers_by_memory
durations=''
for name in "${pending[@]}"; do
  began=$SECONDS
  printf '\n== %s\n' "$name"
  "part_$name"; status=$?
  durations+=$(printf '\n%5d s  %s' $((SECONDS - began)) "$name")
  ((status == 0)) || break
done
printf '%s\n%5d s  in all\n' "$durations" "$SECONDS"
((status == 0)) || { echo "FAILED: $name. Repeat it with: ${NORN_TEST_GATE:+NORN_TEST_GATE=1 }tests/all.sh $name"; exit 1; }
