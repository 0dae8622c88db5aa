//! Checks that the crates use the terms of Kafka, Raft and storage engines instead of private words for the same things.
//!
//! Unlike [`crate::words`], this also finds a word inside a name, in any case. Words with a legitimate meaning too, such as
//! *point*, *held* or *refused*, are left to review.

use std::collections::BTreeSet;

use crate::{Violation, source::Source};

/// The forms of each private word or phrase, in lower case, and the term to use instead.
type Terms = &'static [(&'static [&'static str], &'static str)];

const TERMS: Terms = &[
    (&["damage", "damages", "damaged"], "corruption, corrupt"),
    (&["misfit", "misfits"], "replay error"),
    (&["room", "rooms"], "space, capacity, or module"),
    (&["durable end"], "flushed offset"),
    (&["untold"], "unrecorded"),
    (&["sync round", "sync rounds"], "group commit"),
    (&["settle", "settles", "settled"], "recovered, completed"),
    (&["taken up"], "become leader or follower, or occupied"),
    (&["parked"], "pending"),
    (&["patience"], "timeout"),
    (&["chore", "chores"], "background task"),
    (&["judge", "judges", "judged"], "validate"),
    (&["set aside", "sets aside"], "quarantine"),
    (&["bury", "buries", "buried"], "write a tombstone"),
    (&["cut off", "cuts off"], "truncate, or disconnect"),
];

/// Like [`TERMS`], for identifiers only: stored names, messages and plain sentences may use these words.
const IDENTIFIER_TERMS: Terms = &[
    (&["answer", "answers"], "response, respond"),
    (&["asked"], "request, requested"),
    (&["sighting", "sightings"], "observed"),
    (&["ledger", "ledgers"], "manifest, or history"),
    (&["annex"], "extension"),
    (&["era", "eras"], "epoch range"),
    (&["founding", "founded", "founds"], "bootstrap"),
    (&["founder", "founders"], "initial voter"),
    (&["stranger", "strangers"], "unknown peer"),
    (&["greet", "greeted", "greeting", "greetings"], "handshake"),
    (&["lane", "lanes"], "connection, or queue"),
    (&["ticket"], "flush future, or id"),
    (&["receipt", "receipts"], "transport ack"),
    (&["survey", "surveyor"], "scan"),
    (&["board"], "shared status"),
    (&["trouble", "troubles"], "health issue, or degradation"),
    (&["standing"], "status"),
    (&["felt"], "severity"),
    (&["testimony"], "coordinator state"),
    (&["duty", "duties"], "watched task"),
    (&["rescue"], "masked stall"),
    (&["neglect", "neglected"], "missed wake-up"),
    (&["manners"], "misbehaviour"),
    (&["course", "courses"], "delay history"),
    (&["loan", "loans", "lend", "lent"], "offloaded operation"),
];

/// Finds private words in the identifiers of the tree, and in the comments and literals of the crates.
pub fn check(tree: &[Source]) -> Vec<Violation> {
    let crates = tree.iter().filter(|source| source.is_in(&["crates/"]));
    let mut found = find_terms(TERMS, crates.map(|source| (source, source.text.as_str())));
    found.extend(find_terms(IDENTIFIER_TERMS, tree.iter().map(|source| (source, source.code.as_str()))));
    found
}

/// Finds `terms` in the text that comes with each source.
fn find_terms<'a>(terms: Terms, texts: impl Iterator<Item = (&'a Source, &'a str)>) -> Vec<Violation> {
    let forms = terms.iter().flat_map(|(forms, _)| *forms);
    let first_words: BTreeSet<&str> = forms.filter_map(|form| form.split(' ').next()).collect();

    let mut found = vec![];
    for (source, text) in texts {
        let words = words(text);
        // Few words can begin a form, so one pass finds them for all forms.
        let may_begin = |index: &usize| first_words.contains(words[*index].1.to_ascii_lowercase().as_str());
        let starts: Vec<usize> = (0..words.len()).filter(may_begin).collect();
        for (forms, instead) in terms {
            for form in *forms {
                let parts: Vec<&str> = form.split(' ').collect();
                let windows = starts.iter().filter_map(|start| words.get(*start..start + parts.len()));
                let matches = windows.filter(|window| is_phrase(text, window, &parts));
                let what = format!("{form}: better {instead}");
                found.extend(matches.map(|window| Violation::new(source.at(window[0].0), what.clone())));
            }
        }
    }
    found
}

/// Whether these consecutive words of `text` are `parts`, with only blanks, underscores and comment signs between them.
fn is_phrase(text: &str, words: &[(usize, &str)], parts: &[&str]) -> bool {
    let is_joined = |pair: &[(usize, &str)]| {
        text[pair[0].0 + pair[0].1.len()..pair[1].0].chars().all(|c| " \n_/!".contains(c))
    };
    words.iter().zip(parts).all(|((_, word), part)| word.eq_ignore_ascii_case(part))
        && words.windows(2).all(is_joined)
}

/// The words of a text with their positions. Names in snake case and camel case are split into their words.
fn words(text: &str) -> Vec<(usize, &str)> {
    let mut words = vec![];
    let mut start = 0;
    let mut previous = b' ';
    for (at, byte) in text.bytes().chain(*b" ").enumerate() {
        let is_hump = previous.is_ascii_lowercase() && byte.is_ascii_uppercase();
        if previous.is_ascii_alphabetic() && (is_hump || !byte.is_ascii_alphabetic()) {
            words.push((start, &text[start..at]));
        }
        if is_hump || !previous.is_ascii_alphabetic() {
            start = at;
        }
        previous = byte;
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(path: &str, text: &str) -> Vec<String> {
        check(&[Source::new(path, text)]).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn each_private_word_is_reported_with_its_replacement() {
        for (forms, instead) in TERMS {
            for form in *forms {
                let found = found("crates/a.rs", &format!("\n// µs {form}"));
                assert_eq!(found, [format!("crates/a.rs:2: {form}: better {instead}")]);
            }
        }
    }

    #[test]
    fn a_private_word_is_found_in_names_and_literals_and_across_lines() {
        for text in
            ["fn make_room()", "struct FrameDamage;", "READ_ROOM", "\"Damaged\"", "// durable\n// end"]
        {
            assert_eq!(found("crates/a.rs", text).len(), 1, "{text}");
        }
    }

    #[test]
    fn some_words_are_reported_only_in_identifiers() {
        assert_eq!(
            found("sim/src/a.rs", "let last_greeting = 1;"),
            ["sim/src/a.rs:1: greeting: better handshake"]
        );
        assert_eq!(found("crates/a.rs", "send(\"greeting\"); // a greeting"), [""; 0]);
    }

    #[test]
    fn longer_words_expressions_and_files_outside_the_crates_are_not_reported() {
        assert_eq!(found("crates/a.rs", "let headroom = durable_endpoint;"), [""; 0]);
        assert_eq!(found("crates/a.rs", "durable >= end"), [""; 0]);
        assert_eq!(found("sim/src/a.rs", "let room = 1;"), [""; 0]);
    }
}
