#!/usr/bin/env bash
# Cargo's RUSTC_WRAPPER for the tests of the simulator's build. A test executable is compiled by clippy, with overflow checks and without
# optimisation, and links the optimised libraries of norn-sim. Cargo's profiles cannot treat a crate and its tests differently.
# The quorum's tests enumerate histories, which takes minutes without optimisation.
level=0; [[ ${CARGO_CRATE_NAME:-} != norn_quorum ]] || level=1
for argument; do
  [[ $argument != --test ]] || exec clippy-driver "$@" -C opt-level=$level -C debug-assertions=on
done
exec "$@"
