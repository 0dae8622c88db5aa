//! Chooses among all possible bugs: by a diff, by a seed, and by the compiler's errors. This module performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use serde::Deserialize;

use super::bug::{Bug, hash};

/// Some lines of a file, under the names that rustc's messages use.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub struct Lines {
    file_name: String,
    line_start: usize,
    line_end: usize,
}

impl Lines {
    /// Whether one of the lines has code that the bug changes.
    pub fn touch(&self, bug: &Bug) -> bool {
        self.overlap(&bug.file, &bug.lines)
    }

    fn overlap(&self, file: &str, lines: &RangeInclusive<usize>) -> bool {
        self.line_start <= *lines.end() && *lines.start() <= self.line_end && self.file_name == file
    }
}

/// The new lines of a unified diff without context and without prefixes.
pub fn changed(diff: &str) -> Vec<Lines> {
    let mut changed = vec![];
    let mut file = "";
    for line in diff.lines() {
        if let Some(name) = line.strip_prefix("+++ ") {
            file = name;
        }
        changed.extend(hunk(file, line));
    }
    changed
}

/// The new lines that a header like `@@ -7 +7,2 @@` names.
fn hunk(file: &str, header: &str) -> Option<Lines> {
    let new = header.strip_prefix("@@ ")?.split(' ').nth(1)?.strip_prefix('+')?;
    let (start, count) = new.split_once(',').unwrap_or((new, "1"));
    let line_start: usize = start.parse().ok()?;
    let further = count.parse::<usize>().ok()?.checked_sub(1)?;
    Some(Lines { file_name: file.to_owned(), line_start, line_end: line_start + further })
}

/// Draws up to `count` bugs. Each has a rank of its own, so a small change of the tree leaves most of a draw as it is.
///
/// The next bug of the same crate replaces a rejected one, so that the crates which have compiled stay as they are.
pub fn draw<'a>(all: &'a [Bug], seed: u64, count: usize, rejected: &BTreeSet<String>) -> Vec<&'a Bug> {
    let mut ranked: Vec<_> = all.iter().collect();
    ranked.sort_by_cached_key(|bug| hash(&format!("{seed} {}", bug.id)));
    let mut shares = BTreeMap::new();
    for bug in ranked.iter().take(count) {
        *shares.entry(bug.krate()).or_default() += 1;
    }

    let mut drawn: Vec<&Bug> = vec![];
    for (krate, share) in shares {
        drawn.extend(
            ranked.iter().filter(|bug| bug.krate() == krate && !rejected.contains(&bug.id)).take(share),
        );
    }
    drawn.sort_by_key(|bug| (&bug.file, bug.bytes.start));
    drawn
}

/// A message of rustc.
#[derive(Deserialize)]
pub struct Diagnostic {
    level: String,
    spans: Vec<Lines>,
    children: Vec<Diagnostic>,
    pub rendered: Option<String>,
}

impl Diagnostic {
    /// The errors in the output of cargo's `--message-format=json`.
    pub fn errors(output: &str) -> Vec<Self> {
        #[derive(Deserialize)]
        struct Line {
            message: Diagnostic,
        }
        let lines = output.lines().filter_map(|line| serde_json::from_str::<Line>(line).ok());
        lines.map(|line| line.message).filter(|message| message.level == "error").collect()
    }

    /// The bugs in the lines that this error names, or else those in the functions of these lines.
    pub fn suspects<'a>(&self, bugs: &[&'a Bug]) -> Vec<&'a Bug> {
        let named = || self.spans.iter().chain(self.children.iter().flat_map(|note| &note.spans));
        let is_named = |bug: &&Bug| named().any(|lines| lines.touch(bug));
        let mut suspects = bugs.to_vec();
        if bugs.iter().any(is_named) {
            suspects.retain(is_named);
        } else {
            suspects.retain(|bug| named().any(|lines| lines.overlap(&bug.file, &bug.function_lines)));
        }
        suspects
    }
}

#[cfg(test)]
mod tests {
    use super::super::places::find;
    use super::super::places::tests::{FILE, bugs};
    use super::*;

    const TEXT: &str = "fn f() {\na();\nb();\n}\nfn g() {\nc();\nd();\n}";

    #[test]
    fn a_diff_selects_its_new_lines() {
        let diff =
            format!("+++ {FILE}\n@@ -2 +2 @@ f\n@@ -4,2 +3,0 @@\n@@ -6,0 +5,2 @@\n+++ b.rs\n@@ -7 +7 @@");
        let changed = changed(&diff);
        let selected = bugs(TEXT).into_iter().filter(|bug| changed.iter().any(|lines| lines.touch(bug)));
        assert_eq!(selected.map(|bug| bug.code).collect::<String>(), "a();c();");
    }

    #[test]
    fn a_rejected_bug_is_replaced_within_its_crate() {
        let text = TEXT.repeat(10);
        let all = [bugs(&text), find("crates/log/src/a.rs", &text).unwrap().bugs].concat();
        for seed in 0..20 {
            let first = draw(&all, seed, 10, &BTreeSet::new());
            assert_eq!(first.len(), 10);
            assert_ne!(first, draw(&all, seed + 1, 10, &BTreeSet::new()));
            let second = draw(&all, seed, 10, &[first[0].id.clone()].into());
            let new: Vec<_> =
                second.iter().filter(|bug| !first.contains(bug)).map(|bug| bug.krate()).collect();
            assert_eq!(new, [first[0].krate()]);
            assert!(!second.contains(&first[0]));
        }
    }

    #[test]
    fn an_error_rejects_the_bugs_of_its_line_or_else_of_its_function() {
        let bugs = bugs(TEXT);
        let bugs: Vec<_> = bugs.iter().collect();
        let suspects = |level: &str, line: usize| {
            let span = serde_json::json!({ "file_name": FILE, "line_start": line, "line_end": line });
            let message =
                serde_json::json!({ "message": { "level": level, "spans": [span], "children": [] } });
            let errors = Diagnostic::errors(&format!("{{}}\n{message}"));
            errors.iter().flat_map(|error| error.suspects(&bugs)).map(|bug| &*bug.code).collect::<String>()
        };
        assert_eq!(suspects("error", 3), "b();");
        assert_eq!(suspects("error", 8), "c();d();");
        assert_eq!(suspects("error", 9), "");
        assert_eq!(suspects("warning", 3), "");
    }
}
