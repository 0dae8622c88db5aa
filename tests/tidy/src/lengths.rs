//! Checks the lengths of files and functions: no new one may exceed the limit, and the existing exceptions may not
//! grow.
//!
//! `ratchet.txt` contains the length of each exception. `make ratchet` updates it, but only lowers or removes lines.

use std::collections::BTreeMap;

use crate::{
    source::{find, Source},
    Violation,
};

/// The maximum lines of a file. Split a longer one by its nouns.
pub const FILE_LINES_MAX: usize = 500;
/// The maximum lines of a function, from `fn` to its closing brace. A function that is one flat `match` has no limit:
/// it is read like a table, one arm at a time.
pub const FUNCTION_LINES_MAX: usize = 100;
/// The maximum lines of a block or a call in an arm of a flat `match`.
const ARM_LINES_MAX: usize = 10;

/// The length of a file (`path`) or of a function (`path name`).
pub type Lengths = BTreeMap<String, usize>;

/// Finds files and functions above their limits.
pub fn measure(tree: &[Source]) -> Lengths {
    let mut found = Lengths::new();
    for source in tree {
        let lines = source.text.lines().count();
        if lines > FILE_LINES_MAX {
            found.insert(source.path.clone(), lines);
        }
        for (name, lines) in functions(&source.code).filter(|(_, lines)| *lines > FUNCTION_LINES_MAX) {
            // The longer of two functions with the same name counts.
            let known = found.entry(format!("{} {name}", source.path)).or_default();
            *known = lines.max(*known);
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
            *c == '{' || *c == ';' && square == 0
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

/// The position of the bracket that closes the one with which `code` begins.
fn closing_bracket(code: &str) -> Option<usize> {
    let mut depth = 0_usize;
    code.find(|c| {
        match c {
            '{' | '(' | '[' => depth += 1,
            '}' | ')' | ']' => depth = depth.saturating_sub(1),
            _ => return false,
        }
        depth == 0
    })
}

/// The number of lines that a piece of code touches.
fn lines(code: &str) -> usize {
    1 + code.matches('\n').count()
}

/// Finds lengths above the ratchet's values.
pub fn check(measured: &Lengths, allowed: &Lengths) -> Vec<Violation> {
    let mut found = vec![];
    for (what, lines) in measured {
        let (noun, limit) =
            if what.contains(' ') { ("function", FUNCTION_LINES_MAX) } else { ("file", FILE_LINES_MAX) };
        match allowed.get(what) {
            Some(allowed) if lines <= allowed => {}
            Some(allowed) => {
                found.push(Violation::new(
                    what,
                    format!("{lines} lines; it may not grow past {allowed}: split it"),
                ));
            }
            None => found
                .push(Violation::new(what, format!("a {noun} of {lines} lines; at most {limit}: split it"))),
        }
    }
    found
}

/// Parses `ratchet.txt`: a number and a name on each line; `#` starts a comment.
pub fn parse(text: &str) -> Result<Lengths, String> {
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let entry = |line: &str| {
        let (lines, what) = line.split_once(' ')?;
        Some((what.trim().to_owned(), lines.parse().ok()?))
    };
    lines.map(|line| entry(line).ok_or_else(|| format!("not `LINES NAME`: {line}"))).collect()
}

/// The updated ratchet: the current exceptions, as far as the tree still needs them.
pub fn tightened(measured: &Lengths, allowed: &Lengths) -> String {
    let mut text = format!(
        "# Files over {FILE_LINES_MAX} lines and functions over {FUNCTION_LINES_MAX}, and how long each may be at most.\n\
         # `make ratchet` lowers and drops lines; none is ever raised or added: split what grew.\n"
    );
    for (what, lines) in measured {
        if let Some(allowed) = allowed.get(what) {
            text.push_str(&format!("{} {what}\n", lines.min(allowed)));
        }
    }
    text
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
        let found = check(&measure(&[source]), &Lengths::new());
        assert_eq!(found, [Violation::new("a.rs long", "a function of 101 lines; at most 100: split it")]);
        let source = Source::new("a.rs", "// a line\n".repeat(FILE_LINES_MAX + 1));
        assert_eq!(check(&measure(&[source]), &Lengths::new()).len(), 1);
        let source = Source::new("a.rs", function(FUNCTION_LINES_MAX));
        assert_eq!(measure(&[source]), Lengths::new());
    }

    /// Whether a function is reported that has a long `match` with this first arm, between `before` and `after`.
    fn is_reported(before: &str, arm: &str, after: &str) -> bool {
        let arms = "        A::B { c } => d(c),\n".repeat(FUNCTION_LINES_MAX);
        let text = format!("fn table(a: A) {{\n{before}    match a {{\n{arm}{arms}    }}{after}\n}}\n");
        !measure(&[Source::new("a.rs", text)]).is_empty()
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
    fn an_exception_may_shrink_but_not_grow() {
        let allowed = parse("# remark\n170 a.rs long\n").unwrap();
        let measured = |lines| measure(&[Source::new("a.rs", function(lines))]);
        assert_eq!(check(&measured(170), &allowed), []);
        assert_eq!(check(&measured(165), &allowed), []);
        assert_eq!(check(&measured(171), &allowed).len(), 1);
    }

    #[test]
    fn tightening_never_raises_or_adds() {
        let allowed = parse("170 a.rs long\n600 gone.rs\n").unwrap();
        let of = |text: &str| parse(text).unwrap();
        let now = of("165 a.rs long\n501 new.rs\n");
        assert_eq!(parse(&tightened(&now, &allowed)), Ok(of("165 a.rs long\n")));
        assert_eq!(parse(&tightened(&of("180 a.rs long\n"), &allowed)), Ok(of("170 a.rs long\n")));
    }

    #[test]
    fn braces_in_literals_and_declarations_do_not_count() {
        let code =
            crate::code::blank("trait A { fn a(); }\nfn b() {\n    c(\"}\");\n}\ntype F = fn(u8) -> u8;");
        assert_eq!(functions(&code).collect::<Vec<_>>(), [("b", 3)]);
    }

    #[test]
    fn a_broken_ratchet_is_an_error() {
        assert!(parse("a.rs 70").is_err());
    }
}
