#!/usr/bin/env bash
# Cargo's RUSTC_WRAPPER for the tests of the simulator's build. A test executable is compiled with debug assertions and without optimisation,
# and links the optimised libraries of norn-sim. Cargo's profiles cannot treat a crate and its tests differently.
# Clippy compiles it if it is installed; `make test-ci` fails on its warnings.
for argument; do
  [[ $argument == --test ]] || continue
  ! clippy-driver --version &> /dev/null || set -- clippy-driver "$@"
  exec "$@" -C opt-level=0 -C debug-assertions=on
done
exec "$@"
