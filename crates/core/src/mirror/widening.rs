//! Decides whether new patterns widen a mirror, so that it selects a topic name that it did not select before.
//!
//! A wrong answer does harm in either direction. A finished migration that is reopened lets a decommissioned source remove this
//! cluster's ACLs. A new migration that counts as finished copies no ACLs and reserves no names. The patterns' texts cannot decide
//! this, and neither can the source's present topics, since the added ones may not exist yet. All patterns are therefore compiled
//! into one DFA, which is searched for such a name.

use std::collections::BTreeSet;

use norn_protocol::topic::NAME_LENGTH_MAX;
use regex_automata::dfa::{Automaton, StartKind, dense};
use regex_automata::util::primitives::StateID;
use regex_automata::util::{start, syntax};
use regex_automata::{Anchored, MatchKind};

use super::definition::is_name_char;

/// The most memory for the DFA. A list of 200 names of 30 characters fits.
const DFA_BYTES_MAX: usize = 8 << 20;
/// The most additional memory for building the DFA. This also bounds the controller's time.
const SCRATCH_BYTES_MAX: usize = 2 << 20;

type Dfa = dense::DFA<Vec<u32>>;

/// The regular expressions by which a mirror selects topics. Each matches whole names.
pub(super) struct TopicPatterns {
    pub included: String,
    pub excluded: Option<String>,
    /// The names to which `excluded` does not apply.
    pub exempt: Option<String>,
}

/// The positions of one [`TopicPatterns`] among the patterns of the DFA.
struct Positions {
    included: usize,
    excluded: Option<usize>,
    exempt: Option<usize>,
}

impl Positions {
    fn append<'a>(patterns: &'a TopicPatterns, all: &mut Vec<&'a str>) -> Positions {
        let mut append = |pattern: &'a str| {
            all.push(pattern);
            all.len() - 1
        };
        Positions {
            included: append(&patterns.included),
            excluded: patterns.excluded.as_deref().map(&mut append),
            exempt: patterns.exempt.as_deref().map(&mut append),
        }
    }

    /// Whether a name is selected if exactly the patterns in `matched` match it.
    fn selects(&self, matched: &[usize]) -> bool {
        let matches = |position: Option<usize>| position.is_some_and(|position| matched.contains(&position));
        matched.contains(&self.included) && (!matches(self.excluded) || matches(self.exempt))
    }
}

/// Whether `new` selects a topic name that `former` does not. Returns `None` if the patterns are too complex to compare.
pub(super) fn adds_names(former: &TopicPatterns, new: &TopicPatterns) -> Option<bool> {
    let mut patterns = vec![];
    let former = Positions::append(former, &mut patterns);
    let new = Positions::append(new, &mut patterns);
    let dfa = compile(&patterns)?;
    let start = dfa.start_state(&start::Config::new().anchored(Anchored::Yes)).ok()?;

    let is_added = |state: StateID| {
        let matched = matched_patterns(&dfa, state);
        new.selects(&matched) && !former.selects(&matched)
    };
    Some(states_of_names(&dfa, start).into_iter().any(is_added))
}

fn compile(patterns: &[&str]) -> Option<Dfa> {
    let config = dense::Config::new()
        .match_kind(MatchKind::All)
        .start_kind(StartKind::Anchored)
        .accelerate(false)
        .dfa_size_limit(Some(DFA_BYTES_MAX))
        .determinize_size_limit(Some(SCRATCH_BYTES_MAX));
    // Topic names are ASCII, and so are the classes of `regex_lite`, which matches them.
    let syntax = syntax::Config::new().unicode(false).utf8(false);
    dense::Builder::new().configure(config).syntax(syntax).build_many(patterns).ok()
}

/// Returns the states in which a topic name can end.
fn states_of_names(dfa: &Dfa, start: StateID) -> BTreeSet<StateID> {
    let alphabet: Vec<u8> = (0..=u8::MAX).filter(|byte| is_name_char(char::from(*byte))).collect();
    let mut reached = BTreeSet::new();
    let mut frontier = vec![start];
    for _ in 0..NAME_LENGTH_MAX {
        for state in std::mem::take(&mut frontier) {
            for byte in &alphabet {
                let next = dfa.next_state(state, *byte);
                if reached.insert(next) {
                    frontier.push(next);
                }
            }
        }
    }
    reached
}

/// Returns the positions of the patterns that match a name that ends in `state`.
fn matched_patterns(dfa: &Dfa, state: StateID) -> Vec<usize> {
    let end = dfa.next_eoi_state(state);
    if !dfa.is_match_state(end) {
        return vec![];
    }
    (0..dfa.match_len(end)).map(|index| dfa.match_pattern(end, index).as_usize()).collect()
}

#[cfg(test)]
mod tests {
    use crate::metadata::{Exclusions, MirrorOptions};
    use crate::mirror::definition::Selection;

    fn selection(topics: &str, excluded: &str) -> Selection {
        let options = MirrorOptions { topics: topics.into(), ..MirrorOptions::default() };
        let exclusions = Exclusions { topics: excluded.into(), groups: String::new() };
        Selection::of("old", &options).unwrap().excluding(&exclusions).unwrap()
    }

    #[test]
    fn a_pattern_widens_another_exactly_if_it_adds_a_name() {
        for (narrow, wide) in [
            (r"app\.s.*", r"app\..*"),
            (r"app\.orders", r"app\..*"),
            (r"(a|b)-\d+", r"[a-c]-\w*"),
            (r"\Qa.b\E", "a.b"),
            ("orders", "(?i)orders"),
            ("one", "one|two.*"),
            ("a", "a|ab"),
            ("", "a"),
        ] {
            assert!(selection(wide, "").widens(&selection(narrow, "")), "{wide} after {narrow}");
            assert!(!selection(narrow, "").widens(&selection(wide, "")), "{narrow} after {wide}");
        }
    }

    #[test]
    fn only_valid_names_count() {
        for (former, new) in [(".+", ".*"), (r"[\w.-]+", ".*"), ("a", "a|b c"), ("a", "^a$|b{250}")] {
            assert!(!selection(new, "").widens(&selection(former, "")), "{new} after {former}");
        }
    }

    #[test]
    fn exclusions_count_together_with_the_pattern() {
        for (former, new, widens) in [
            ((".*", "tmp-a.*"), (".*", "tmp-.*"), false),
            ((".*", "tmp-.*"), (".*", "tmp-a.*"), true),
            ((".*", "tmp-.*"), ("app.*", ""), false),
            (("a.*", ""), ("[ab].*", "b.*"), false),
            ((".*", "__.*"), (".*", "scratch"), false),
            ((".*", "__.*"), (".*", ""), true),
            ((".*", "__.*"), (".*|__mine", "__.*"), true),
            (("a|__mine", "__.*"), ("__mine", ""), false),
        ] {
            let found = selection(new.0, new.1).widens(&selection(former.0, former.1));
            assert_eq!(found, widens, "{new:?} after {former:?}");
        }
    }

    #[test]
    fn long_lists_of_names_are_compared() {
        let list = |count: usize| {
            let names: Vec<_> = (0..count).map(|number| format!("{number:03}-{}", "x".repeat(26))).collect();
            selection(&names.join("|"), "__.*")
        };
        assert!(list(200).widens(&list(199)));
        assert!(!list(199).widens(&list(200)));
    }

    #[test]
    fn patterns_that_are_too_complex_add_no_name() {
        assert!(!selection(".*a.{40}", "").widens(&selection("b", "")));
    }
}
