#!/usr/bin/env bash
# Runs cargo for the simulator's build, from the root of the tree: for `make`, and for the copies with mutants.
#
# usage: sim/cargo.sh build|test|test-libraries [OPTIONS OF CARGO...]
#
# `test-libraries` runs the unit tests of `env`, `log` and `quorum`. All commands select the same features, so they share one build.
set -euo pipefail
export RUSTFLAGS="--cfg madsim" CARGO_TARGET_DIR=target/sim
options=(--config sim/profiles.toml -p norn-env -p norn-log -p norn-quorum -p norn-sim)
broker=(--package=norn-{config,client,node,partition,coordinators,tier,mirror,broker})

cargo_test() { RUSTC_WRAPPER=$PWD/sim/rustc-for-tests.sh exec "${CARGO:-cargo}" test "${options[@]}" "$@"; }
case ${1:-} in
  build) exec "${CARGO:-cargo}" build "${options[@]}" "${broker[@]}" --bin norn-sim --test hashes "${@:2}" ;;
  test) cargo_test "${broker[@]}" "${@:2}" ;;
  test-libraries) cargo_test --lib "${@:2}" ;;
  *) echo 'usage: sim/cargo.sh build|test|test-libraries [OPTIONS OF CARGO...]' >&2; exit 2 ;;
esac
