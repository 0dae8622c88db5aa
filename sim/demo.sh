#!/usr/bin/env bash
# Shows what the simulator does with a bug: finds it, repeats it, shrinks it, and draws it. `make demo` names two deadlocks.
#
# usage: sim/demo.sh MUTANT...
#
# Tapes, pages and the full output of each step stay in target/demo.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1
# The few seeds run for less time than it would take to optimise for them. `make seed` uses the same build.
clean=target/sim/debug/norn-sim
buggy=target/mutants/lean/bin/norn-sim
out=target/demo
# A run whose virtual time stands still for this number of real seconds has hung.
STALL_S=1
# `shrink` keeps its best tape when it is interrupted.
SHRINK_S=40

fail() { printf 'The demonstration failed: %s. See %s.\n' "$1" "$log" >&2; exit 1; }
say() { printf '  %-8s %s\n' "$1" "$2"; }
# The value of a field in the first line of results that does not pass, or else in the last one.
field() { # NAME
  { grep -m 1 -P 'verdict=(?!pass)' "$log" || tail -n 1 "$log"; } | grep -oP "(^| )$1=\K\S+"
}
with_bug() { # STEP COMMAND...
  log=$out/$bug.$1.log
  NORN_MUTANT=$bug "${@:2}" > "$log" 2>&1
}
left() { # PART
  sed -nE "s/^  $1 +([0-9]+) of ([0-9]+) +left/\1 of \2 $1/p" "$log"
}

show() {
  local seed hash place unfinished tape=$out/$bug.json page=$out/$bug.html
  printf '\n%s: %s\n' "$bug" "$(sed -n 's/^symptom: //p' "sim/mutants/$bug.patch")"

  with_bug sweep $buggy sweep --seeds 1..301 --fail-fast --twice-one-in 0 --stall-limit $STALL_S
  [[ $(field verdict) == hang ]] || fail 'the sweep found no hang'
  seed=$(field seed) hash=$(field hash) place=$(grep -m 1 -oP 'virtual time stands still in \S+ at \K[^: ]+:\d+' "$log")
  say sweep "Seed $seed hangs in ${place:-a blocked thread}. Its trace has the hash $hash."

  with_bug replay $buggy replay --seed "$seed" --stall-limit $((STALL_S * 4))
  [[ $(field verdict) == hang && $(field hash) == "$hash" ]] || fail "seed $seed did not repeat its hang"
  say replay "Seed $seed hangs again, with the same hash $hash."

  with_bug shrink timeout --foreground --signal INT $SHRINK_S $buggy shrink --seed "$seed" --stall-limit $STALL_S --out "$tape"
  (($? != 124)) || unfinished=", after the limit of $SHRINK_S s"
  [[ -s $tape && $(left faults) ]] || fail 'shrink wrote no tape'
  say shrink "It still hangs with $(left faults) and $(left clients)${unfinished:-}: $tape"

  with_bug report $buggy report --tape "$tape" --stall-limit $((STALL_S * 4)) --out "$page"
  [[ $(field verdict) == hang && -s $page ]] || fail 'the shrunk tape did not hang'
  say page "Open $page to see the run and the stack of the blocked thread."

  log=$out/$bug.fixed.log
  $clean run --seed "$seed" > "$log" 2>&1 || fail "seed $seed fails without the bug too"
  say fixed "Seed $seed passes without the bug."
}

sim/cargo.sh build --locked || exit 1
rm -rf $out && mkdir -p $out
log=$out/build.log
echo "Building a copy of the simulator with the bugs put back: $*"
$clean mutants --lean --profile dev --check "$@" > $log 2>&1 || fail 'the copy does not build'
SECONDS=0
for bug; do show; done
printf '\nDone in %d s. To run a seed with a bug: NORN_MUTANT=%s %s replay --seed SEED\n' $SECONDS "$1" $buggy
