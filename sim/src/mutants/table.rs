//! The scoreboard: how many runs have detected each mutant, in Markdown.
//!
//! `make board` writes it to `target/mutants/board.md`. Each search ends at its first detection, or at the
//! fifth if `MINUTES` is set.
//!
//! The table can also compare two kinds of sweep, such as a broad and a dense one. For each sweep, run
//! `norn-sim mutants --controls SWEEP.json --detections 5 --json RESULT.json`. Then pass both results to
//! `--table`. Give both searches a `--budget` that their controls cover, because a search that has used up
//! its controls continues with later seeds of both kinds.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{Outcome, Trial};

/// How much of a finding a row shows.
const REPORT_CHARS_MAX: usize = 110;
const HEAD: &str = "| bug | found by | detections | CPU s | its report |\n| --- | --- | --- | --- | --- |\n";
const HEAD_OF_TWO: &str =
    "| bug | detections | CPU s | then: detections | CPU s |\n| --- | --- | --- | --- | --- |\n";

fn by_mutant(trials: &[Trial]) -> BTreeMap<&str, Vec<&Trial>> {
    let mut all: BTreeMap<&str, Vec<&Trial>> = BTreeMap::new();
    for trial in trials {
        all.entry(&trial.mutant).or_default().push(trial);
    }
    all
}

/// Two cells: the detections among the counted runs of a mutant, and the CPU time of all these runs.
fn counts(trials: &[&Trial]) -> String {
    let counted = || trials.iter().filter(|trial| trial.is_counted && trial.outcome != Outcome::FailsAnyway);
    let detections = counted().filter(|trial| trial.detection().is_some()).count();
    let cpu_s = counted().fold(0.0, |sum, trial| sum + trial.cpu_s);
    format!("{detections} of {} | {cpu_s:.0}", counted().count())
}

fn is_found(trials: &[&Trial]) -> bool {
    trials.iter().any(|trial| trial.detection().is_some())
}

/// How many mutants are found.
pub fn summary(trials: &[Trial]) -> String {
    let all = by_mutant(trials);
    let found = all.values().filter(|trials| is_found(trials)).count();
    format!("{found} of the {} tested mutants were detected.\n", all.len())
}

/// A row for each mutant.
pub fn shared_status(trials: &[Trial]) -> String {
    let mut table = HEAD.to_owned();
    for (id, trials) in by_mutant(trials) {
        let detections: Vec<_> = trials.iter().filter_map(|trial| trial.detection()).collect();
        let checks: BTreeSet<_> = detections.iter().map(|(check, _)| *check).collect();
        let checks: Vec<_> = checks.into_iter().collect();
        let checks = if checks.is_empty() { "not found".to_owned() } else { checks.join(", ") };
        let report = detections.first().map_or(String::new(), |(_, finding)| shortened(finding));
        table += &format!("| `{id}` | {checks} | {} | {report} |\n", counts(&trials));
    }
    table
}

/// A row for each mutant with trials in both histories.
pub fn comparison(before: &[Trial], after: &[Trial]) -> String {
    let after = by_mutant(after);
    let mut table = HEAD_OF_TWO.to_owned();
    let mut found = vec![];
    for (id, first) in by_mutant(before) {
        let Some(second) = after.get(id) else { continue };
        table += &format!("| `{id}` | {} | {} |\n", counts(&first), counts(second));
        found.push([is_found(&first), is_found(second)]);
    }
    let [first, second] = [0, 1].map(|at| found.iter().filter(|both| both[at]).count());
    format!(
        "{table}\nOf these {} bugs, the first has detected {first} and the second {second}.\n",
        found.len()
    )
}

/// The beginning of a text, for a cell of a table.
pub fn shortened(finding: &str) -> String {
    let mut report: String = finding.chars().take(REPORT_CHARS_MAX).collect();
    if report.len() < finding.len() {
        report.push('…');
    }
    report.replace('|', "\\|")
}

#[cfg(test)]
mod tests {
    use super::super::history::tests::trial;
    use super::*;

    /// 40 trials, of which one in `period` detects the mutant.
    fn trials(period: u64) -> Vec<Trial> {
        (1..=40).map(|seed| trial(seed, seed % period == 0)).collect()
    }

    #[test]
    fn a_row_counts_detections_runs_and_time() {
        let row = |period| shared_status(&trials(period)).lines().last().unwrap().to_owned();
        assert_eq!(row(10), "| `m` | order | 4 of 40 | 80 | 10 \\| late |");
        assert_eq!(row(99), "| `m` | not found | 0 of 40 | 80 |  |");
    }

    #[test]
    fn a_stored_seed_finds_a_mutant_but_is_not_counted() {
        let stored = Trial { is_counted: false, ..trial(7, true) };
        let trials = [stored, Trial { mutant: "a".to_owned(), ..trial(1, false) }];
        assert_eq!(shared_status(&trials).lines().last(), Some("| `m` | order | 0 of 0 | 0 | 7 \\| late |"));
        assert_eq!(summary(&trials), "1 of the 2 tested mutants were detected.\n");
    }

    #[test]
    fn two_histories_are_compared() {
        let table = comparison(&trials(99), &trials(5));
        assert!(table.contains("| `m` | 0 of 40 | 80 | 8 of 40 | 80 |"), "{table}");
        assert!(table.ends_with("the first has detected 0 and the second 1.\n"), "{table}");
    }
}
