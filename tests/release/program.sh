#!/usr/bin/env bash
# The smoke test of a built program: passes a record through `norn serve` and a restart, and through `norn dev` with two faults.
# It also runs in the image and on macOS, so it needs only bash 3.2 and the tools of POSIX.
#
# usage: tests/release/program.sh PROGRAM
set -euo pipefail
(($# == 1)) || { echo 'usage: tests/release/program.sh PROGRAM' >&2; exit 2; }
export PROGRAM=$1
START_TIMEOUT_S=60

work=$(mktemp -d)
node=
trap '[[ -z $node ]] || kill -KILL "$node"; rm -rf "$work"' EXIT

fail() {
  echo "FAILED: $1" >&2
  [[ ! -f $work/log ]] || tail -n 50 "$work/log" >&2
  exit 1
}

start_node() {
  local deadline=$((SECONDS + START_TIMEOUT_S))
  : > "$work/addresses"
  "$PROGRAM" serve --set "log.dirs=$work/data" --set listeners=PLAINTEXT://127.0.0.1:0 --set http.port=-1 \
    > "$work/addresses" 2> "$work/log" &
  node=$!
  until address=$(grep -o '127\.0\.0\.1:[0-9]*' "$work/addresses"); do
    kill -0 "$node" 2> /dev/null || { node=; fail 'norn serve has exited'; }
    ((SECONDS < deadline)) || fail "norn serve has not started within $START_TIMEOUT_S s"
    sleep 0.1
  done
}

stop_node() {
  local status=0
  kill "$node"
  wait "$node" || status=$?
  node=
  ((status == 0)) || fail "norn serve has exited with status $status"
}

test_serve() {
  start_node
  "$PROGRAM" topic create orders -b "$address"
  echo tea | "$PROGRAM" topic produce orders -b "$address"
  stop_node

  start_node
  [[ $("$PROGRAM" topic consume orders -e -b "$address") == tea ]] || fail 'the record has not survived a restart'
  stop_node
  rm "$work/log"
}

# The command of `norn dev`. The crash strikes only if `norn dev` can tell that a connection is the application's.
inject_faults() {
  set -euo pipefail
  echo tea | "$PROGRAM" topic produce orders
  "$PROGRAM" dev fault crash-after-request --request Fetch --wait 60
  "$PROGRAM" dev fault kill-node --node 1 --wait 60
  [[ $("$PROGRAM" topic consume orders -e) == tea ]]
}

test_dev() {
  mkdir "$work/scratch"
  # shellcheck disable=SC2016 # The application's shell expands the variable.
  local application='while sleep 0.2; do "$PROGRAM" topic consume orders -e > /dev/null; done'
  TMPDIR=$work/scratch "$PROGRAM" dev --nodes 3 --topic orders --strict --require-coverage --timeout 180 --app "$application" \
    -- bash -c "$(declare -f inject_faults); inject_faults" || fail 'norn dev has failed'
  rmdir "$work/scratch" || fail 'norn dev has left files behind'
}

"$PROGRAM" version
test_serve
test_dev
echo "passed: $PROGRAM"
