//! The scoreboard: what the trials say about each mutant's odds, in Markdown.
//!
//! Seeds are independent, so the number of seeds until a detection has a geometric distribution. Its quantiles follow from the share of
//! runs that detect the mutant. With `k` detections, their relative error is about `1 / sqrt(k)`.

use std::collections::{BTreeMap, BTreeSet};

use super::ledger::{Outcome, Trial};

/// How much of a finding a row shows.
const REPORT_CHARS_MAX: usize = 110;
/// With so many detections, the odds are known within a factor of about two.
const FIRM: f64 = 3.0;
const HEAD: &str = "| bug | found by | detections | seeds p50 | seeds p95 | virtual s | CPU s | its report |
| --- | --- | --- | --- | --- | --- | --- | --- |\n";
const HEAD_OF_TWO: &str = "| bug | detections | seeds p95 | CPU s | then: detections | seeds p95 | CPU s |
| --- | --- | --- | --- | --- | --- | --- |\n";

/// The sums over the counted trials of a mutant.
#[derive(Default)]
struct Odds {
    runs: f64,
    detections: f64,
    virtual_s: f64,
    cpu_s: f64,
}

impl Odds {
    fn of(trials: &[&Trial]) -> Self {
        let (mut odds, mut detecting) = (Self::default(), BTreeSet::new());
        for trial in trials.iter().filter(|trial| trial.is_counted && trial.outcome != Outcome::FailsAnyway) {
            odds.runs += 1.0;
            // A fork may only repeat what its seed has detected.
            odds.detections += f64::from(trial.detection().is_some() && detecting.insert(trial.run.seed));
            odds.virtual_s += trial.virtual_s;
            odds.cpu_s += trial.cpu_s;
        }
        odds
    }

    /// The number of seeds within which this share of all searches ends. Without a detection, as if the next run were one.
    fn seeds(&self, share: f64) -> f64 {
        let rate = if self.detections > 0.0 { self.detections / self.runs } else { 1.0 / (self.runs + 1.0) };
        ((1.0 - share).ln() / (1.0 - rate).ln()).ceil().max(1.0)
    }

    fn per_detection(&self, sum: f64) -> f64 {
        sum / self.detections.max(1.0)
    }

    /// A figure for a cell. Without a detection it is a lower bound, and without a run there is none.
    fn cell(&self, value: f64) -> String {
        match (self.runs > 0.0, self.detections > 0.0) {
            (false, _) => String::new(),
            (true, false) => format!("> {value:.0}"),
            (true, true) => format!("{value:.0}"),
        }
    }

    fn share(&self) -> String {
        format!("{} of {}", self.detections, self.runs)
    }
}

fn by_mutant(trials: &[Trial]) -> BTreeMap<&str, Vec<&Trial>> {
    let mut all: BTreeMap<&str, Vec<&Trial>> = BTreeMap::new();
    trials.iter().for_each(|trial| all.entry(&trial.mutant).or_default().push(trial));
    all
}

/// How many mutants are found, and how well their odds are known.
pub fn summary(trials: &[Trial]) -> String {
    let all = by_mutant(trials);
    let found = all.values().filter(|trials| trials.iter().any(|trial| trial.detection().is_some())).count();
    let with = |least: f64| all.values().filter(|trials| Odds::of(trials).detections >= least).count();
    format!(
        "{found} of the {} mutants that have run are found. {} have odds, and {} of them from at least {FIRM} detections.\n",
        all.len(),
        with(1.0),
        with(FIRM)
    )
}

/// A row for each mutant. The times are those per detection.
pub fn board(trials: &[Trial]) -> String {
    let row = |(id, trials): (&str, Vec<&Trial>)| {
        let odds = Odds::of(&trials);
        let detections = Vec::from_iter(trials.iter().filter_map(|trial| trial.detection()));
        let checks = Vec::from_iter(BTreeSet::from_iter(detections.iter().map(|(check, _)| *check)));
        let checks = if checks.is_empty() { "not found".to_owned() } else { checks.join(", ") };
        let times = [odds.virtual_s, odds.cpu_s].map(|sum| odds.per_detection(sum));
        let cells = [odds.seeds(0.5), odds.seeds(0.95), times[0], times[1]].map(|value| odds.cell(value));
        let report = detections.first().map_or(String::new(), |(_, finding)| shortened(finding));
        format!("| `{id}` | {checks} | {} | {} | {report} |\n", odds.share(), cells.join(" | "))
    };
    by_mutant(trials).into_iter().map(row).fold(HEAD.to_owned(), |table, row| table + &row)
}

/// A row for each mutant with counted trials in both ledgers, and how the odds of all of them together have changed.
pub fn comparison(before: &[Trial], after: &[Trial]) -> String {
    let (after, mut table, mut pairs) = (by_mutant(after), HEAD_OF_TWO.to_owned(), vec![]);
    for (id, trials) in by_mutant(before) {
        let both = [Odds::of(&trials), Odds::of(after.get(id).map_or(&[], Vec::as_slice))];
        if both.iter().any(|odds| odds.runs == 0.0) {
            continue;
        }
        let figures = |odds: &Odds| [odds.seeds(0.95), odds.per_detection(odds.cpu_s)];
        let cells = both.iter().map(|odds| {
            format!("{} | {}", odds.share(), figures(odds).map(|value| odds.cell(value)).join(" | "))
        });
        table += &format!("| `{id}` | {} |\n", Vec::from_iter(cells).join(" | "));
        pairs.push(both);
    }
    let found = [0, 1].map(|at| pairs.iter().filter(|both| both[at].detections > 0.0).count());
    format!(
        "{table}\nOf these {} bugs, the first has detected {} and the second {}. The second detects {} times as much per run, and {} \
         times as much per CPU second.\n",
        pairs.len(),
        found[0],
        found[1],
        pooled_ratio(&pairs, |odds| odds.runs),
        pooled_ratio(&pairs, |odds| odds.cpu_s),
    )
}

/// The second's detections per effort over the first's, for all mutants together, with its 95% confidence interval. This is the
/// Mantel-Haenszel rate ratio with the variance of Greenland and Robins (1985). Unlike a mean of ratios, it needs no guess for a search
/// without a detection. The interval is somewhat too narrow, since one run can detect several mutants.
fn pooled_ratio(pairs: &[[Odds; 2]], effort: impl Fn(&Odds) -> f64) -> String {
    let (mut gained, mut lost, mut variance) = (0.0, 0.0, 0.0);
    for [first, second] in pairs {
        let share = effort(first) / (effort(first) + effort(second));
        gained += second.detections * share;
        lost += first.detections * (1.0 - share);
        variance += (first.detections + second.detections) * share * (1.0 - share);
    }
    let (ratio, margin) = (gained / lost, (1.96 * (variance / (gained * lost)).sqrt()).exp());
    match margin.is_finite() {
        true => format!("{ratio:.2} ({:.2} to {:.2})", ratio / margin, ratio * margin),
        false => "an unknown number of".to_owned(),
    }
}

fn shortened(finding: &str) -> String {
    let mut report: String = finding.chars().take(REPORT_CHARS_MAX).collect();
    if report.len() < finding.len() {
        report.push('…');
    }
    report.replace('|', "\\|")
}

#[cfg(test)]
mod tests {
    use super::super::ledger::tests::trial;
    use super::*;

    /// 40 trials, of which one in `period` detects the mutant.
    fn trials(period: u64) -> Vec<Trial> {
        (1..=40).map(|seed| trial(seed, seed % period == 0)).collect()
    }

    #[test]
    fn the_quantiles_are_those_of_a_geometric_distribution() {
        let row = |period| board(&trials(period)).lines().last().unwrap().to_owned();
        assert_eq!(row(10), "| `m` | order | 4 of 40 | 7 | 29 | 1000 | 20 | 10 \\| late |");
        assert_eq!(row(1), "| `m` | order | 40 of 40 | 1 | 1 | 100 | 2 | 1 \\| late |");
        assert_eq!(row(99), "| `m` | not found | 0 of 40 | > 29 | > 122 | > 4000 | > 80 |  |");
    }

    #[test]
    fn the_seed_in_the_header_finds_a_mutant_but_says_nothing_of_its_odds() {
        let table = board(&[Trial { is_counted: false, ..trial(7, true) }]);
        assert_eq!(table.lines().last(), Some("| `m` | order | 0 of 0 |  |  |  |  | 7 \\| late |"));
    }

    #[test]
    fn the_summary_tells_found_mutants_from_those_with_odds() {
        let of = |id: &str, trial| Trial { mutant: id.to_owned(), ..trial };
        let header = Trial { is_counted: false, ..trial(7, true) };
        let others = vec![of("a", trial(1, false)), of("b", header), of("c", trial(1, true))];
        assert_eq!(
            summary(&[trials(10), others].concat()),
            "3 of the 4 mutants that have run are found. 2 have odds, and 1 of them from at least 3 detections.\n"
        );
    }

    #[test]
    fn two_ledgers_are_compared() {
        let table = comparison(&trials(10), &trials(5));
        assert!(table.contains("| `m` | 4 of 40 | 29 | 20 | 8 of 40 | 14 | 10 |"), "{table}");
        // With one mutant, the margin is the factor exp(1.96 * sqrt(1 / 4 + 1 / 8)).
        assert!(table.contains("2.00 (0.60 to 6.64) times as much per run"), "{table}");
        let cheaper = Vec::from_iter(trials(10).into_iter().map(|trial| Trial { cpu_s: 0.5, ..trial }));
        let table = comparison(&trials(10), &cheaper);
        assert!(
            table.contains("1.00 (0.25 to 4.00) times as much per run, and 4.00 (1.00 to 15.99)"),
            "{table}"
        );
        assert!(comparison(&trials(99), &trials(5))
            .contains("detected 0 and the second 1. The second detects an unknown"));
    }

    #[test]
    fn a_seed_and_its_forks_count_as_one_detection() {
        let mut fork = trial(10, true);
        fork.run.fork = "9000/7".parse().ok();
        assert!(board(&[trials(10), vec![fork]].concat()).contains("| 4 of 41 |"));
    }
}
