//! The state machine, against a client of its own.
