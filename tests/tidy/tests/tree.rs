//! Applies each check to the source tree.

#![allow(clippy::disallowed_methods, reason = "reads the tree it is part of")]

use std::{collections::BTreeMap, fs, sync::OnceLock};

use norn_tidy::{
    Violation, builds, deps, documents, error_codes, idioms, lengths, links, probes, source, terms, words,
};

#[track_caller]
fn nothing(mut found: Vec<Violation>) {
    found.sort();
    let lines: Vec<String> = found.iter().map(ToString::to_string).collect();
    assert!(lines.is_empty(), "\n{}\n", lines.join("\n"));
}

/// The Rust files of the tree, which are read once for all tests.
fn tree() -> &'static [source::Source] {
    static TREE: OnceLock<Vec<source::Source>> = OnceLock::new();
    TREE.get_or_init(|| source::read_tree(&source::root()).expect("the tree can be read"))
}

fn text_of(name: &str) -> String {
    fs::read_to_string(source::root().join(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

fn manual() -> Vec<String> {
    source::manual(&source::root()).expect("the manual can be listed")
}

/// The texts of the manual's Markdown files, by path.
fn pages() -> BTreeMap<String, String> {
    let pages = manual().into_iter().filter(|path| path.ends_with(".md"));
    pages.map(|path| (path.clone(), text_of(&path))).collect()
}

fn exists(path: &str) -> bool {
    source::root().join(path).exists()
}

#[test]
fn the_tree_is_found() {
    assert!(tree().iter().any(|source| source.path == "tests/tidy/src/source.rs"));
    assert!(tree().iter().any(|source| source.is_in(&["crates/env/"])));
}

#[test]
fn dependencies_point_one_way() {
    nothing(deps::check(&deps::packages().expect("cargo metadata")));
}

#[test]
fn only_three_places_distinguish_the_builds() {
    nothing(builds::check_builds(tree()));
}

#[test]
fn every_select_is_biased() {
    nothing(builds::check_select(tree()));
}

#[test]
fn banned_words_are_not_used() {
    nothing(words::check(tree()));
}

#[test]
fn the_crates_use_the_terms_of_the_field() {
    nothing(terms::check(tree()));
}

#[test]
fn every_error_line_has_a_code() {
    nothing(error_codes::check(tree()));
}

#[test]
fn probe_names_are_unique() {
    nothing(probes::check(tree()));
}

#[test]
fn statements_and_comments_are_plain() {
    nothing(idioms::check(tree()));
}

#[test]
fn files_and_functions_stay_within_their_limits() {
    nothing(lengths::check(tree()));
}

/// Every change of the broker has to keep these patches applying.
#[test]
fn at_most_80_mutants_are_kept() {
    let count = source::mutants(&source::root()).expect("the mutants can be listed").len();
    assert!(
        (1..=80).contains(&count),
        "{count} mutants: drop one whose check has another (docs/simulator/sweeps.md)"
    );
}

#[test]
fn every_make_target_has_a_description() {
    nothing(documents::check_makefile(&text_of("Makefile")));
}

#[test]
fn documents_name_commands_and_files_that_exist() {
    let makefile = text_of("Makefile");
    let check = |(path, text): (String, String)| documents::check_document(&path, &text, &makefile, exists);
    nothing(pages().into_iter().flat_map(check).collect());
}

#[test]
fn links_lead_to_files_and_headings_that_exist() {
    nothing(links::check_targets(&pages(), exists));
}

#[test]
fn the_summary_lists_every_page_and_a_page_uses_every_picture() {
    nothing(links::check_unlinked(&text_of("docs/book/SUMMARY.md"), &pages(), &manual()));
}
