#!/bin/sh
# Cargo runs this in place of rustc for the crates of the workspace. Only the broker's crates count their lines, and the program,
# which writes the counts.
case $CARGO_CRATE_NAME in
norn_broker | norn_core | norn_log | norn_quorum | norn_sim) exec "$@" -C instrument-coverage ;;
*) exec "$@" ;;
esac
