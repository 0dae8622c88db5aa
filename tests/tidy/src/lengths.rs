//! Checks the lengths of files and functions.

use crate::{
    Violation,
    code::closing_bracket,
    source::{Source, find},
};

/// The maximum number of lines in a file. Split a longer file by the concepts in it.
pub const FILE_LINES_MAX: usize = 500;
/// The maximum lines of a function, from `fn` to its closing brace. A function that is one flat `match` has no limit:
/// it is read like a table, one arm at a time.
pub const FUNCTION_LINES_MAX: usize = 100;
/// The maximum lines of a block or a call in an arm of a flat `match`.
const ARM_LINES_MAX: usize = 10;

/// Finds files and functions above their limits.
pub fn check(tree: &[Source]) -> Vec<Violation> {
    let mut found = vec![];
    for source in tree {
        let lines = source.text.lines().count();
        if lines > FILE_LINES_MAX {
            let what = format!("a file of {lines} lines; at most {FILE_LINES_MAX}: split it");
            found.push(Violation::new(&source.path, what));
        }
        for (name, lines) in functions(&source.code) {
            if lines > FUNCTION_LINES_MAX {
                let what = format!("a function of {lines} lines; at most {FUNCTION_LINES_MAX}: split it");
                found.push(Violation::new(format!("{} {name}", source.path), what));
            }
        }
    }
    found
}

/// All functions with a body that is more than one flat `match`, with their lengths.
fn functions(code: &str) -> impl Iterator<Item = (&str, usize)> {
    find(code, "fn").filter_map(|at| {
        let rest = &code[at..];
        let name = rest[2..].trim_start().split(|c: char| !c.is_alphanumeric() && c != '_').next()?;
        // A type `fn(..)` has no name, and a declaration ends before a body starts. The semicolon of `[u8; 4]` in a
        // signature does not end it.
        let mut square = 0_i32;
        let open = rest.char_indices().find(|(_, c)| {
            square += i32::from(*c == '[') - i32::from(*c == ']');
            *c == '{' || (*c == ';' && square == 0)
        })?;
        if name.is_empty() || open.1 == ';' {
            return None;
        }

        let body = &rest[open.0..];
        let close = closing_bracket(body)?;
        (!is_flat_match(&body[1..close])).then(|| (name, lines(&rest[..open.0 + close])))
    })
}

/// Whether a function's body is one `match` with short arms. Imports may precede it.
fn is_flat_match(body: &str) -> bool {
    let mut body = body.trim();
    while let Some((_, rest)) = body.strip_prefix("use ").and_then(|import| import.split_once(';')) {
        body = rest.trim_start();
    }
    let Some(open) = body.strip_prefix("match ").and(body.find('{')) else { return false };
    if closing_bracket(&body[open..]) != Some(body.len() - open - 1) {
        return false;
    }
    let arms = &body[open + 1..];
    let is_short =
        |group: &str| closing_bracket(group).is_some_and(|at| lines(&group[..at]) <= ARM_LINES_MAX);
    arms.match_indices(['{', '(', '[']).all(|(at, _)| is_short(&arms[at..]))
}

/// The number of lines that a piece of code touches.
fn lines(code: &str) -> usize {
    1 + code.matches('\n').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn function(lines: usize) -> String {
        format!("fn long(a: [u8; 4]) {{\n{}}}\n", "    a();\n".repeat(lines - 2))
    }

    #[test]
    fn a_long_function_or_file_is_reported() {
        let source = Source::new("a.rs", function(FUNCTION_LINES_MAX + 1));
        let found = check(&[source]);
        assert_eq!(found, [Violation::new("a.rs long", "a function of 101 lines; at most 100: split it")]);
        let source = Source::new("a.rs", "// a line\n".repeat(FILE_LINES_MAX + 1));
        assert_eq!(check(&[source]).len(), 1);
        let source = Source::new("a.rs", function(FUNCTION_LINES_MAX));
        assert_eq!(check(&[source]), []);
    }

    /// Whether a function is reported that has a long `match` with this first arm, between `before` and `after`.
    fn is_reported(before: &str, arm: &str, after: &str) -> bool {
        let arms = "        A::B { c } => d(c),\n".repeat(FUNCTION_LINES_MAX);
        let text = format!("fn table(a: A) {{\n{before}    match a {{\n{arm}{arms}    }}{after}\n}}\n");
        !check(&[Source::new("a.rs", text)]).is_empty()
    }

    #[test]
    fn a_function_that_is_one_match_has_no_limit() {
        assert!(!is_reported("", "", ""));
        assert!(!is_reported("    // A remark.\n    use A::{B, C};\n", "", ""));
        assert!(is_reported("    let a = a.b();\n", "", ""));
        assert!(is_reported("", "", "\n    b();"));
        assert!(is_reported("", "", "\n    match b {}"));
    }

    #[test]
    fn a_match_with_a_long_arm_is_not_flat() {
        for (open, close) in [("{", "}"), ("b(", "),")] {
            let arm = |lines: usize| format!("A::C => {open}\n{}{close}\n", "c\n".repeat(lines - 2));
            assert!(!is_reported("", &arm(ARM_LINES_MAX), ""));
            assert!(is_reported("", &arm(ARM_LINES_MAX + 1), ""));
        }
    }

    #[test]
    fn braces_in_literals_and_declarations_do_not_count() {
        let code =
            crate::code::blank("trait A { fn a(); }\nfn b() {\n    c(\"}\");\n}\ntype F = fn(u8) -> u8;");
        assert_eq!(functions(&code).collect::<Vec<_>>(), [("b", 3)]);
    }
}
