//! A small change of one place in the sources, and the rewriting that puts it behind a switch. This module performs no I/O.
//!
//! The rewritten code evaluates the same operands in the same order, and keeps its line numbers. It reads its switch only where
//! the bug makes a difference, so a run that never reads the switch equals the run without the bug.

use std::cmp::Reverse;
use std::fmt;
use std::ops::{Range, RangeInclusive};

use norn_env::crypto::Hash;

/// An operator that compares by order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operator {
    sign: &'static str,
    /// The method of `PartialOrd`.
    method: &'static str,
}

impl Operator {
    pub const LT: Self = Self { sign: "<", method: "lt" };
    pub const LE: Self = Self { sign: "<=", method: "le" };
    pub const GT: Self = Self { sign: ">", method: "gt" };
    pub const GE: Self = Self { sign: ">=", method: "ge" };
}

/// The change that a bug makes to its code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The condition always has this value.
    Constant(bool),
    /// The comparison, whose operator begins at the byte `at`, treats equal operands the other way.
    Boundary { at: usize, from: Operator, to: Operator },
    /// The statement is not executed.
    Dropped,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Constant(value) => write!(f, "always {value}"),
            Self::Boundary { from, to, .. } => write!(f, "`{}` for `{}`", to.sign, from.sign),
            Self::Dropped => f.write_str("dropped"),
        }
    }
}

/// A change at its place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bug {
    /// The name of the switch. It stays the same while the code stays in its function and file.
    pub id: String,
    /// The path from the root of the tree.
    pub file: String,
    pub bytes: Range<usize>,
    pub lines: RangeInclusive<usize>,
    pub function_lines: RangeInclusive<usize>,
    /// The original code, on one line.
    pub code: String,
    pub change: Change,
}

impl Bug {
    /// The name of the crate's directory.
    pub fn krate(&self) -> &str {
        self.file.split('/').nth(1).unwrap_or_default()
    }

    /// Whether both bugs change some of the same code.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.file == other.file && self.bytes.start < other.bytes.end && other.bytes.start < self.bytes.end
    }

    /// The text before and after the code. The copy's crate `norn_mutant` has the functions.
    fn wrapping(&self) -> (String, String) {
        let switch = format!("norn_mutant::mutant!({:?})", self.id);
        match &self.change {
            Change::Constant(value) => {
                ("norn_mutant::constant(".to_owned(), format!(", {value}, || {switch})"))
            }
            Change::Boundary { from, to, .. } => (
                "norn_mutant::compare(&(".to_owned(),
                format!("), PartialOrd::{}, PartialOrd::{}, || {switch})", from.method, to.method),
            ),
            Change::Dropped => (format!("if !{switch} {{ "), " }".to_owned()),
        }
    }
}

/// A hash that is the same in all builds.
pub fn hash(text: &str) -> u64 {
    let digest = Hash::Sha256.digest(text.as_bytes());
    u64::from_be_bytes(*digest.first_chunk().expect("a digest has 32 bytes"))
}

/// The text of a file with these bugs of it, which may lie within each other.
pub fn rewrite(text: &str, mut bugs: Vec<&Bug>) -> String {
    // Outer bugs come first. A boundary takes its comparison apart, so it is the innermost bug of that code.
    bugs.sort_by_key(|bug| {
        (bug.bytes.start, Reverse(bug.bytes.end), matches!(bug.change, Change::Boundary { .. }))
    });
    let mut edits = vec![];
    for bug in bugs.iter().rev() {
        edits.push((bug.bytes.end..bug.bytes.end, bug.wrapping().1));
    }
    for bug in &bugs {
        edits.push((bug.bytes.start..bug.bytes.start, bug.wrapping().0));
        if let Change::Boundary { at, from, .. } = bug.change {
            edits.push((at..at + from.sign.len(), "), &(".to_owned()));
        }
    }
    // The sort is stable, which keeps the edits of one position nested.
    edits.sort_by_key(|(bytes, _)| bytes.start);

    let mut rewritten = String::new();
    let mut copied = 0;
    for (bytes, new) in edits {
        rewritten += &text[copied..bytes.start];
        rewritten += &new;
        copied = bytes.end;
    }
    rewritten + &text[copied..]
}

#[cfg(test)]
mod tests {
    use super::super::places::tests::bugs;
    use super::*;

    /// The text with all of its bugs, and with `ON` for each switch.
    fn rewritten(text: &str) -> String {
        let bugs: Vec<_> = bugs(text).into_iter().map(|bug| Bug { id: String::new(), ..bug }).collect();
        rewrite(text, bugs.iter().collect()).replace("norn_mutant::", "").replace("mutant!(\"\")", "ON")
    }

    #[test]
    fn bugs_of_the_same_code_are_nested() {
        let expected = "fn f() { while constant(compare(&(a), &(b), PartialOrd::le, PartialOrd::lt, || ON), false, || ON) \
                        {if !ON { g(); }if !ON { h(); }} }";
        assert_eq!(rewritten("fn f() { while a<=b {g();h();} }"), expected);
    }

    #[test]
    fn lines_and_wide_characters_stay() {
        let expected = "// µs\nfn f() { if !ON { g(\"µ\", compare(&(a // x\n), &( b), PartialOrd::gt, PartialOrd::ge, || ON)); } }";
        assert_eq!(rewritten("// µs\nfn f() { g(\"µ\", a // x\n> b); }"), expected);
    }
}
