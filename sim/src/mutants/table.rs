//! The results of many searches as lines of JSON, and as one table with medians.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::path::Path;

use super::hunt::{Hunt, Outcome};
use super::patch::Mutant;

/// How much of a finding a row shows.
const REPORT_CHARS_MAX: usize = 130;

/// Adds a line.
pub fn add(path: &Path, hunt: &Hunt) -> io::Result<()> {
    let mut file = OpenOptions::new().create(true).append(true).open(path)?;
    writeln!(file, "{}", serde_json::to_string(hunt).map_err(io::Error::other)?)
}

/// Reads all lines.
pub fn read(path: &Path) -> io::Result<Vec<Hunt>> {
    let lines = fs::read_to_string(path)?;
    lines.lines().map(|line| serde_json::from_str(line).map_err(io::Error::other)).collect()
}

/// A table in Markdown with a row for each mutant that was searched for. Of searches from the same seed, the last counts.
pub fn markdown(mutants: &[Mutant], hunts: &[Hunt]) -> String {
    let mut by_mutant: BTreeMap<&str, BTreeMap<u64, &Hunt>> = BTreeMap::new();
    hunts
        .iter()
        .for_each(|hunt| _ = by_mutant.entry(&hunt.mutant).or_default().insert(hunt.first_seed, hunt));
    let mut table =
        "| bug | found | seeds | most seeds | virtual s | CPU s | checks | its report |\n".to_owned();
    table += "| --- | --- | --- | --- | --- | --- | --- | --- |\n";
    for mutant in mutants {
        if let Some(hunts) = by_mutant.get(mutant.id.as_str()) {
            writeln!(table, "{}", row(&mutant.id, hunts.values().copied().collect()))
                .expect("a string takes everything");
        }
    }
    table
}

/// The costs are those of the median search. A search without success ranks behind all others, and its seeds are a lower bound.
fn row(id: &str, mut hunts: Vec<&Hunt>) -> String {
    hunts.sort_by_key(|hunt| (found_by(hunt).is_none(), hunt.seeds));
    let (median, worst) = (hunts[hunts.len() / 2], hunts[hunts.len() - 1]);
    let [seeds, most] = [median, worst]
        .map(|hunt| format!("{}{}", if found_by(hunt).is_some() { "" } else { "> " }, hunt.seeds));
    let checks = Vec::from_iter(hunts.iter().filter_map(|hunt| found_by(hunt)));
    let found = format!("{} of {}", checks.len(), hunts.len());
    let checks = Vec::from_iter(BTreeSet::from_iter(checks)).join(", ");
    let finding = &hunts[0].finding;
    let mut report: String = finding.chars().take(REPORT_CHARS_MAX).collect();
    if report.len() < finding.len() {
        report.push('…');
    }
    let (report, Hunt { virtual_s, cpu_s, .. }) = (report.replace('|', "\\|"), median);
    format!("| `{id}` | {found} | {seeds} | {most} | {virtual_s:.0} | {cpu_s:.0} | {checks} | {report} |")
}

fn found_by(hunt: &Hunt) -> Option<&str> {
    match &hunt.outcome {
        Outcome::Found { check, .. } => Some(check),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_has_the_medians_of_all_searches() {
        let hunt = |seeds: u64| Hunt {
            mutant: "one".to_owned(),
            outcome: Outcome::Found { seed: seeds, check: "liveness".to_owned() },
            seeds,
            virtual_s: 10.0 * seeds as f64,
            cpu_s: 0.25 * seeds as f64,
            passed_over: vec![],
            first_seed: seeds,
            finding: format!("{seeds} | wait"),
        };
        let text = "mutant: one\nsymptom: it stops\nfires: liveness\n\n--- a/x\n+++ b/x\n@@ -1 +1 @@\n-a\n+mutant!(\"one\")\n";
        let mutant = Mutant::parse(Path::new("one.patch"), text).unwrap();
        let survived = Hunt { outcome: Outcome::Survived, ..hunt(2) };
        let table = markdown(&[mutant], &[survived, hunt(4), hunt(1), hunt(1)]);
        assert_eq!(
            table.lines().last(),
            Some("| `one` | 2 of 3 | 4 | > 2 | 40 | 1 | liveness | 1 \\| wait |")
        );
    }

    #[test]
    fn a_line_reads_back() {
        let line = r#"{"mutant":"m","outcome":"survived","seeds":3,"virtual_s":1.5,"cpu_s":2.0,"passed_over":[7],"first_seed":1,"finding":""}"#;
        let hunt: Hunt = serde_json::from_str(line).unwrap();
        assert_eq!((hunt.outcome.clone(), &hunt.passed_over[..]), (Outcome::Survived, &[7][..]));
        assert_eq!(serde_json::to_string(&hunt).unwrap(), line);
    }
}
