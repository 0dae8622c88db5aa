//! Checks rules about the source tree: dependencies, the use of the two builds, banned and private words, idioms, lengths,
//! probes, error codes, and the commands in documents.
//!
//! Each check is a function from text (or `cargo metadata`) to a list of violations, with tests beside it.
//! `tests/tree.rs` applies all of them to the tree.

// These tests read the source tree and run no broker.
#![allow(clippy::disallowed_methods, reason = "a test of files")]

pub mod builds;
pub mod code;
pub mod deps;
pub mod documents;
pub mod error_codes;
pub mod idioms;
pub mod lengths;
pub mod links;
pub mod probes;
pub mod source;
pub mod terms;
pub mod words;

use std::fmt;

/// A violation of a rule, with its location.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Violation {
    /// `path:line`, a path, or the name of a package.
    pub at: String,
    /// The error, and how to correct it.
    pub what: String,
}

impl Violation {
    pub fn new(at: impl Into<String>, what: impl Into<String>) -> Violation {
        Violation { at: at.into(), what: what.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.at, self.what)
    }
}
