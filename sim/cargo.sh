#!/usr/bin/env bash
# Runs cargo for the simulator's build, from the root of the tree: for `make`, and for the copies with mutants.
#
# usage: sim/cargo.sh build|test [OPTIONS OF CARGO...]
#
# Both commands select the same packages and a test, and so the same features. They therefore share all libraries and norn-sim.
set -euo pipefail
export RUSTFLAGS="--cfg madsim" CARGO_TARGET_DIR=target/sim
options=(--config sim/profiles.toml -p norn-env -p norn-log -p norn-quorum -p norn-broker -p norn-sim)

case ${1:-} in
  build) exec "${CARGO:-cargo}" build "${options[@]}" --bin norn-sim --test hashes "${@:2}" ;;
  test) RUSTC_WRAPPER=$PWD/sim/rustc-for-tests.sh exec "${CARGO:-cargo}" test "${options[@]}" "${@:2}" ;;
  *) echo 'usage: sim/cargo.sh build|test [OPTIONS OF CARGO...]' >&2; exit 2 ;;
esac
