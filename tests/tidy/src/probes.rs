//! Checks that names of probes are unique, so that a hit identifies the reached location.

use std::collections::BTreeMap;

use crate::{Violation, source::Source};

/// Finds probe names that are used twice, or that are not literals.
pub fn check(tree: &[Source]) -> Vec<Violation> {
    let mut places: BTreeMap<(&str, &str), Vec<String>> = BTreeMap::new();
    let mut found = vec![];
    // The crate that defines the macros uses arbitrary names in tests.
    for source in tree.iter().filter(|source| !source.is_in(&["crates/env/", "tests/tidy/"])) {
        for kind in ["sometimes!(", "buggify!(", "fail_point!("] {
            for at in source.code_has(kind) {
                let behind = source.text[at + kind.len()..].trim_start();
                match behind.strip_prefix('"').and_then(|rest| rest.split('"').next()) {
                    Some(name) => places.entry((kind, name)).or_default().push(source.at(at)),
                    None => {
                        found.push(Violation::new(source.at(at), "a probe's name must be a string literal"))
                    }
                }
            }
        }
    }
    for ((_, name), at) in places.into_iter().filter(|(_, at)| at.len() > 1) {
        found.push(Violation::new(
            &at[1],
            format!("the probe {name:?} is also used at {}: give this one a distinct name", at[0]),
        ));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_name_is_reported() {
        let once = Source::new("crates/a.rs", "norn_env::sometimes!(\"tail cut\");");
        let again = Source::new("crates/b.rs", "\n    sometimes!(\n        \"tail cut\");");
        assert_eq!(check(std::slice::from_ref(&once)), []);
        let found = check(&[once, again]);
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].at, "crates/b.rs:2");
    }

    #[test]
    fn a_probe_and_a_buggify_may_share_a_name() {
        let source =
            Source::new("crates/a.rs", "if buggify!(\"short read\") { sometimes!(\"short read\"); }");
        assert_eq!(check(&[source]), []);
    }

    #[test]
    fn a_computed_name_is_reported() {
        assert_eq!(check(&[Source::new("crates/a.rs", "sometimes!(NAME)")]).len(), 1);
    }
}
