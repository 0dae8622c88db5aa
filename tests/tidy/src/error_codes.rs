//! Checks that each error line of the broker has a code. Alerts and the simulator match codes, so messages are free to change.

use crate::{Violation, source::Source};

const MACRO: &str = "error!(";
/// The exempt folders. The binary logs an error only when it exits. That line may end with a command to copy, so no field may
/// follow it.
const EXEMPT: &[&str] = &["crates/norn/"];

/// Finds error lines whose first field is not a literal code.
pub fn check(tree: &[Source]) -> Vec<Violation> {
    let mut found = vec![];
    for source in tree.iter().filter(|source| source.is_in(&["crates/"]) && !source.is_in(EXEMPT)) {
        for at in source.code_has(MACRO) {
            if !begins_with_code(&source.text[at + MACRO.len()..]) {
                let what = "an error log line must begin with a field like `code = \"log-offline\"`";
                found.push(Violation::new(source.at(at), what));
            }
        }
    }
    found
}

fn begins_with_code(arguments: &str) -> bool {
    let Some(rest) = arguments.trim_start().strip_prefix("code = \"") else { return false };
    let code = rest.split('"').next().unwrap_or_default();
    code.split('-').all(|word| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_lowercase()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(text: &str) -> usize {
        check(&[Source::new("crates/log/a.rs", text)]).len()
    }

    #[test]
    fn a_missing_computed_or_malformed_code_is_reported() {
        let lines = ["error!(\"a\")", "error!(code = CODE)", "error!(code = \"\")", "error!(code = \"A b\")"];
        assert_eq!(lines.map(found), [1; 4]);
    }

    #[test]
    fn a_literal_code_and_other_macros_pass() {
        let lines = ["tracing::error!(\n    code = \"log-offline\", \"a\")", "compile_error!(\"a\")"];
        assert_eq!(lines.map(found), [0; 2]);
    }
}
