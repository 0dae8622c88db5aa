#!/bin/sh
# Cargo runs this in place of rustc for the crates of the workspace. Only the broker's crates count their lines, and the program,
# which writes the counts.
case $CARGO_CRATE_NAME in
norn_env | norn_protocol | norn_clients) exec "$@" ;;
norn_*) exec "$@" -C instrument-coverage ;;
*) exec "$@" ;;
esac
