//! Recognises fences: the comparisons of an epoch, a term, a generation or a fencing token that reject stale input. This module
//! performs no I/O.
//!
//! Each comparison that names such a value is a fence, so a new one is measured without further work. `sim/mutants/fences.txt`
//! lists the exceptions. Current input has the same epoch as the state, so a removed fence treats its operands as equal.

use anyhow::{Result, bail, ensure};

use super::bug::{Bug, Change};

/// The last words of the identifiers that fences compare.
const NAMES: [&str; 6] = ["epoch", "term", "generation", "token", "incarnation", "leads_in"];
/// Epochs with these names describe the history of a log, and not the sender of some input.
const OF_HISTORY: [&str; 3] = ["unclean_epoch", "end_epoch", "epoch_at"];

/// Returns whether a comparison of these operands is a fence, unless the list has an exception for it.
pub fn is_fence(operands: [&str; 2]) -> bool {
    let is_name = |word: &str| NAMES.iter().any(|name| word.ends_with(name));
    let is_history = |word: &str| OF_HISTORY.iter().any(|name| word.ends_with(name));
    let all_words = || operands.into_iter().flat_map(words);
    // A comparison with a constant recognises a kind of request, such as the first heartbeat.
    let is_variable = |operand| words(operand).any(|word| word.starts_with(char::is_lowercase));
    all_words().any(is_name) && !all_words().any(is_history) && operands.into_iter().all(is_variable)
}

fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|letter: char| !letter.is_alphanumeric() && letter != '_').filter(|word| !word.is_empty())
}

/// The places in `sim/mutants/fences.txt`. A place is a path below `crates/`, a file with a function, or a bug's id.
#[derive(Default)]
pub struct Exceptions {
    /// Their comparisons are no fences.
    ignored: Vec<String>,
    /// Their fences reject input whose epoch equals that of the state.
    inverted: Vec<String>,
}

impl Exceptions {
    pub fn parse(text: &str) -> Result<Self> {
        let mut exceptions = Self::default();
        for line in text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let mut words = line.split_whitespace().map(str::to_owned);
            match words.next().as_deref() {
                Some("ignore") => exceptions.ignored.extend(words),
                Some("invert") => exceptions.inverted.extend(words),
                _ => bail!("expected `ignore` or `invert` at the start of `{line}`"),
            }
        }
        Ok(exceptions)
    }

    /// Returns the removals of the fences among these comparisons. Fails if a place has none of the comparisons.
    pub fn apply(&self, mut comparisons: Vec<Bug>) -> Result<Vec<Bug>> {
        let mut unused: Vec<_> = self.ignored.iter().chain(&self.inverted).collect();
        unused.retain(|place| !comparisons.iter().any(|bug| is_at(bug, place)));
        ensure!(unused.is_empty(), "these places compare no epoch, so delete or rename them: {unused:?}");

        comparisons.retain(|bug| !self.ignored.iter().any(|place| is_at(bug, place)));
        for bug in &mut comparisons {
            if self.inverted.iter().any(|place| is_at(bug, place))
                && let Change::Constant(value) = &mut bug.change
            {
                *value = !*value;
            }
        }
        Ok(comparisons)
    }
}

fn is_at(bug: &Bug, place: &str) -> bool {
    let path = bug.file.trim_start_matches("crates/").replacen("/src/", "/", 1);
    match place.split_once("::") {
        Some((file, function)) => path == file && bug.id.starts_with(&format!("{function}-")),
        None => bug.id == place || std::path::Path::new(&path).starts_with(place),
    }
}

#[cfg(test)]
mod tests {
    use super::super::places::find;
    use super::super::places::tests::FILE;
    use super::*;

    const TEXT: &str = "fn f() { if a.epoch < b || a.term == 0 || a.end < b.end || a.epoch != NONE { g(); } }
                        fn g() { x.filter(|x| x.leader_epoch.0 == own.0); a.last_unclean_epoch > b.epoch }
                        fn h() { a.generation <= known }";

    fn removals(list: &str) -> Result<Vec<String>> {
        let fences = Exceptions::parse(list)?.apply(find(FILE, TEXT)?.fences)?;
        Ok(fences.iter().map(|bug| format!("{}: {}", bug.code, bug.change)).collect())
    }

    #[test]
    fn a_removed_fence_treats_its_operands_as_equal() {
        let expected = [
            "a.epoch < b: always false",
            "x.leader_epoch.0 == own.0: always true",
            "a.generation <= known: always true",
        ];
        assert_eq!(removals("").unwrap(), expected);
    }

    #[test]
    fn the_list_ignores_and_inverts_comparisons() {
        let list = "# reason\nignore core/a.rs::f core/a.rs::g\ninvert core/a.rs::h";
        assert_eq!(removals(list).unwrap(), ["a.generation <= known: always false"]);
        assert_eq!(removals("ignore core").unwrap(), [""; 0]);
    }

    #[test]
    fn an_outdated_place_or_an_unknown_verb_is_an_error() {
        assert!(removals("ignore core/a.rs::gone").is_err());
        assert!(removals("skip core").is_err());
    }
}
