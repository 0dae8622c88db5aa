//! Checks for idioms that put several ideas into one statement, and for comments that cannot be read alone.
//!
//! Clippy has no lints for these. The checks work on the text, so they also see the code inside macros.

use crate::Violation;
use crate::code::closing_bracket;
use crate::source::{Source, find};

/// Pieces of code, each with what to write instead.
const BANNED_CODE: &[(&str, &str)] = &[
    ("it", "name the value after what it is"),
    (".take_if(|_|", "test the condition with `if`"),
    (".then_some(())", "test the condition with `if`"),
    (".for_each(|", "write a `for` loop"),
    ("::from_iter(", "end the chain with `collect`"),
];

/// Phrases of comments, each with what to write instead.
const BANNED_PHRASES: &[(&str, &str)] = &[
    ("See the module.", "say what the item is"),
    ("so many", "name the number"),
    ("So many", "name the number"),
    ("// That of", "name the subject"),
    ("// Those", "name the subject"),
];

/// The usual names of random generators. A filter that draws a random subset rightly ignores its item.
const GENERATORS: [&str; 2] = ["rng", "dice"];

/// A position in a file, and what is wrong there.
type Finding = (usize, String);

/// Finds the idioms in the tree.
pub fn check(tree: &[Source]) -> Vec<Violation> {
    let mut violations = vec![];
    for source in tree {
        let mut findings = banned(&source.code, BANNED_CODE);
        findings.extend(paired_tuples(&source.code));
        findings.extend(tuple_parameters(&source.code));
        findings.extend(filters_as_conditions(&source.code));
        findings.extend(conditional_extensions(&source.code));
        findings.extend(vague_comments(source));

        for (at, what) in findings {
            violations.push(Violation::new(source.at(at), what));
        }
    }
    violations
}

fn banned(text: &str, table: &[(&str, &str)]) -> Vec<Finding> {
    let mut findings = vec![];
    for (piece, instead) in table {
        for at in find(text, piece) {
            findings.push((at, format!("`{piece}`: {instead}")));
        }
    }
    findings
}

fn vague_comments(source: &Source) -> Vec<Finding> {
    let mut findings = banned(&source.text, BANNED_PHRASES);
    findings.retain(|(at, _)| {
        let line_start = source.text[..*at].rfind('\n').map_or(0, |newline| newline + 1);
        source.text[line_start..].trim_start().starts_with("//")
    });
    findings
}

/// Finds `let (a, b) = (x, y)` and `(a, b) = (x, y)`.
fn paired_tuples(code: &str) -> Vec<Finding> {
    let mut findings = vec![];
    for (at, _) in code.match_indices('(') {
        let before = code[..at].trim_end();
        let may_be_target = before.ends_with("let") || before.ends_with([';', '{', '}', '|', '>']);
        if may_be_target && begins_with_paired_tuples(&code[at..]) {
            findings.push((at, "a tuple of separate values: write one statement for each".to_owned()));
        }
    }
    findings
}

fn begins_with_paired_tuples(code: &str) -> bool {
    let Some((mut targets, mut rest)) = parenthesised(code) else { return false };
    if let Some((_types, after_types)) = rest.strip_prefix(':').and_then(parenthesised) {
        rest = after_types;
    }
    let Some((mut values, rest)) = rest.strip_prefix('=').and_then(parenthesised) else { return false };

    // An `if let` or a `let` with `else` tests the values together, which is one idea.
    let is_whole_statement = rest.starts_with([';', ',', ')', '}']);
    targets.sort_unstable();
    values.sort_unstable();
    let is_swap = targets == values;
    is_whole_statement && values.len() > 1 && !is_swap
}

/// Finds `fn send((node, lane): (NodeId, usize))`.
fn tuple_parameters(code: &str) -> Vec<Finding> {
    let mut findings = vec![];
    for at in find(code, "fn") {
        let signature = &code[at..];
        let is_tuple = |(open, _): (usize, &str)| {
            parenthesised(&signature[open..]).is_some_and(|(_, rest)| rest.starts_with(':'))
        };
        // The semicolon of an array's type is not at the end of a line.
        let before_body = signature.split(" {\n").next().unwrap_or_default();
        let head = before_body.split(";\n").next().unwrap_or_default();
        if head.match_indices('(').any(is_tuple) {
            findings.push((at, "a tuple parameter: pass separate parameters, or a struct".to_owned()));
        }
    }
    findings
}

/// Finds `value.filter(|_| condition)`.
fn filters_as_conditions(code: &str) -> Vec<Finding> {
    let mut findings = vec![];
    for (at, closure) in first_arguments(code, ".filter") {
        let is_random = GENERATORS.iter().any(|name| find(closure, name).next().is_some());
        if closure.trim_start_matches("move ").starts_with("|_|") && !is_random {
            findings.push((at, "a filter that ignores its item: test the condition with `if`".to_owned()));
        }
    }
    findings
}

/// Finds `list.extend(condition.then(…))`.
fn conditional_extensions(code: &str) -> Vec<Finding> {
    let mut findings = vec![];
    for (at, argument) in first_arguments(code, ".extend") {
        if ends_with_call(argument, ".then") || ends_with_call(argument, ".then_some") {
            findings.push((at, "an `extend` that hides a condition: add the item under an `if`".to_owned()));
        }
    }
    findings
}

fn ends_with_call(code: &str, method: &str) -> bool {
    let mut calls = find(code, method).filter_map(|at| parenthesised(&code[at + method.len()..]));
    calls.any(|(_, rest)| rest.is_empty())
}

/// The position and the first argument of each call of a method.
fn first_arguments<'a>(code: &'a str, method: &'a str) -> impl Iterator<Item = (usize, &'a str)> {
    find(code, method).filter_map(|at| {
        let (arguments, _) = parenthesised(&code[at + method.len()..])?;
        Some((at, arguments[0]))
    })
}

/// If the code begins with parentheses, returns the pieces between their commas, and the code after them.
fn parenthesised(code: &str) -> Option<(Vec<&str>, &str)> {
    let code = code.trim_start();
    if !code.starts_with('(') {
        return None;
    }
    let close = closing_bracket(code)?;

    let mut depth = 0;
    let is_outer_comma = |character| {
        match character {
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' => depth -= 1,
            _ => {}
        }
        character == ',' && depth == 0
    };
    let pieces = code[1..close].split(is_outer_comma).map(str::trim).collect();
    Some((pieces, code[close + 1..].trim_start()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn violations(line: &str) -> Vec<Violation> {
        check(&[Source::new("a.rs", format!("fn outer() {{\n    {line}\n}}\n"))])
    }

    #[test]
    fn each_idiom_is_reported_once_with_its_line() {
        for line in [
            "let (mut all, now) = (self.all(), now());",
            "let (a, b): (u8, &str) =\n (1, \"b\");",
            "(self.a, self.b) = (None, f(x, y));",
            "A => (a, b) = (1, 2),",
            "fn send<F: Fn(u8)>(key: [u8; 4], (node, lane): (NodeId, usize)) {\n}",
            "let a = b.filter(|_| is_due);",
            "since.take_if(|_| is_due);",
            "actions.extend((a > b).then(|| f(a, b)));",
            "actions.extend(is_due.then_some(a));",
            "is_due.then_some(())?;",
            "all.for_each(|one| add(one));",
            "let all = Vec::from_iter(items);",
            "all.map(|it| 1);",
            "/// See the module.",
            "/// At most so many wait.",
            "/// That of the leader.",
        ] {
            let places: Vec<_> = violations(line).into_iter().map(|violation| violation.at).collect();
            assert_eq!(places, ["a.rs:2"], "{line}");
        }
    }

    #[test]
    fn plain_uses_of_the_same_syntax_pass() {
        for line in [
            "let (sender, receiver) = channel(1, 2);",
            "let pair: (u8, u8) = (1, 2);",
            "let (a, b) = (x, y).min(z);",
            "(a, b) = (b, a);",
            "(a, b) == (x, y)",
            "let (Some(a), Some(b)) = (x, y) else { return };",
            "if let (Some(a), None) = (x, y) {}",
            "fn first(pair: (u8, u8)) -> (u8, u8) {\n}",
            "let key = |(a, _): (u8, u8)| a;",
            "nodes.filter(|_| rng.chance(0.5));",
            "all.extend(nodes.filter_map(|node| node.is_up.then_some(node.id)));",
            "say(\"it has so many\"); // The caller drops it.",
        ] {
            assert_eq!(violations(line), [], "{line}");
        }
    }
}
