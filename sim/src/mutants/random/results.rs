//! Writes the result for each generated bug as JSON and as a Markdown page. This module performs no I/O.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use serde::Serialize;

use super::bug::Bug;
use super::search::{Failure, Run, Search};
use crate::mutants::table::shortened;

/// The reasons why undetected bugs cannot affect users, by bug id.
pub type Harmless = BTreeMap<String, String>;

/// Parses lines of an id and its reason. `#` begins a line of comment.
pub fn parse_harmless(text: &str) -> Result<Harmless> {
    let mut harmless = Harmless::new();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let parts = line.split_once(char::is_whitespace);
        let (id, reason) =
            parts.with_context(|| format!("{line} must give a reason why the bug cannot affect users"))?;
        ensure!(harmless.insert(id.to_owned(), reason.trim().to_owned()).is_none(), "{id} is listed twice");
    }
    Ok(harmless)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Fate {
    Survived,
    Unreached,
    Undecided,
    Found,
    Trivial,
    Redundant,
    Harmless,
}

/// The bugs that a search removes or injects.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Selection {
    Random,
    Fences,
}

/// Each fate with its heading and its meaning, in the order of the page.
const SECTIONS: [(Fate, &str, &str); 7] = [
    (Fate::Survived, "Not guarded", "seeds reach the bug, but still pass"),
    (Fate::Unreached, "Not reached", "the bug would not change the behaviour of any seed"),
    (Fate::Undecided, "Undecided", "time ran out; run the same command again to continue"),
    (Fate::Found, "Guarded", "a seed fails with only this bug enabled"),
    (Fate::Trivial, "Trivial", "the bug fails a run even without faults"),
    (Fate::Redundant, "Redundant", "a seed fails only if the fence that covers this one is removed too"),
    (Fate::Harmless, "Harmless", "no seed detects the bug, but it cannot affect users"),
];

/// A failure with the command that replays it.
#[derive(Serialize)]
struct Evidence {
    #[serde(flatten)]
    failure: Failure,
    replay: String,
}

#[derive(Serialize)]
struct Row {
    id: String,
    file: String,
    line: usize,
    code: String,
    change: String,
    fate: Fate,
    reaching_seeds: usize,
    failure: Option<Evidence>,
    reason: Option<String>,
}

impl Row {
    fn markdown(&self) -> String {
        let Self { id, file, line, change, reaching_seeds, .. } = self;
        let note = match &self.failure {
            Some(Evidence { failure, .. }) => format!("`{}` in seed {}", failure.check, failure.run.seed),
            None => self.reason.as_deref().unwrap_or_default().replace('|', "\\|"),
        };
        let code = shortened(&self.code).replace('`', "'");
        format!("| `{file}:{line}` | `{code}` | {change} | `{id}` | {reaching_seeds} | {note} |\n")
    }
}

/// The results of one draw.
#[derive(Serialize)]
pub struct Results {
    /// The command that repeats the measurement.
    command: String,
    #[serde(skip)]
    selection: Selection,
    /// The share of the found bugs among those that count.
    found_percent: Option<usize>,
    is_complete: bool,
    red_seeds: Vec<u64>,
    bugs: Vec<Row>,
    joint_failures: Vec<Evidence>,
}

impl Results {
    pub fn new(
        command: String,
        selection: Selection,
        bugs: &[&Bug],
        search: &Search,
        harmless: &Harmless,
        replay: impl Fn(&Run) -> String,
    ) -> Self {
        let evidence =
            |failure: &Failure| Evidence { failure: failure.clone(), replay: replay(&failure.run) };
        let row = |bug: &&Bug| Row {
            id: bug.id.clone(),
            file: bug.file.clone(),
            line: *bug.lines.start(),
            code: bug.code.clone(),
            change: bug.change.to_string(),
            fate: fate(&bug.id, selection, search, harmless),
            reaching_seeds: search.reaching.get(&bug.id).map_or(0, Vec::len),
            failure: search.failures.get(&bug.id).map(evidence),
            reason: harmless.get(&bug.id).cloned(),
        };
        let mut results = Self {
            command,
            selection,
            found_percent: None,
            is_complete: search.is_complete,
            red_seeds: search.red_seeds.clone(),
            bugs: bugs.iter().map(row).collect(),
            joint_failures: search.joint.iter().map(evidence).collect(),
        };
        if search.is_complete {
            let (found, counted) = results.score();
            results.found_percent = (100 * found).checked_div(counted);
        }
        results
    }

    fn with(&self, fate: Fate) -> impl Iterator<Item = &Row> {
        self.bugs.iter().filter(move |row| row.fate == fate)
    }

    /// The number of the found bugs, and of all that count. A fence counts even if no seed reaches it, or no fault is needed.
    fn score(&self) -> (usize, usize) {
        let count = |fate| self.with(fate).count();
        match self.selection {
            Selection::Random => (count(Fate::Found), count(Fate::Found) + count(Fate::Survived)),
            Selection::Fences => {
                (count(Fate::Found) + count(Fate::Trivial), self.bugs.len() - count(Fate::Redundant))
            }
        }
    }

    /// The rate, and the number of bugs with each fate.
    pub fn summary(&self) -> String {
        let (found, counted) = self.score();
        let mut text = match self.found_percent {
            Some(percent) if self.selection == Selection::Fences => format!(
                "Removing a fence fails a seed for {found} of the {counted} that are not redundant ({percent} %)."
            ),
            Some(percent) => format!(
                "The seeds detect {found} of the {counted} bugs that they reach ({percent} %), excluding \
                 trivial and harmless bugs."
            ),
            None if self.is_complete => {
                "There is no detection rate, because the seeds reach only trivial or harmless bugs, or \
                 none."
                    .to_owned()
            }
            None => "There is no detection rate yet, because the search has not finished.".to_owned(),
        };
        let reached = self.bugs.iter().filter(|row| row.reaching_seeds > 0).count();
        if self.selection == Selection::Fences && reached > 0 {
            let all = self.bugs.len();
            text +=
                &format!(" Stale input reaches {reached} of all {all} fences ({} %).", 100 * reached / all);
        }

        text += "\n\n| result | bugs | meaning |\n| --- | --- | --- |\n";
        for (fate, heading, meaning) in SECTIONS {
            text += &format!("| {heading} | {} | {meaning} |\n", self.with(fate).count());
        }
        if !self.red_seeds.is_empty() {
            text +=
                &format!("\nThese seeds fail even without a bug, and are excluded: {:?}.\n", self.red_seeds);
        }
        text
    }

    /// The whole report.
    pub fn page(&self) -> String {
        let mut page =
            format!("# Which lines the simulator guards\n\n    {}\n\n{}", self.command, self.summary());
        for (fate, heading, _) in SECTIONS {
            let rows: String = self.with(fate).map(Row::markdown).collect();
            if !rows.is_empty() {
                page += &format!("\n## {heading}\n\n| line | code | bug | id | reaching seeds | note |\n");
                page += &format!("| --- | --- | --- | --- | --- | --- |\n{rows}");
            }
        }
        page += &replays("Replaying a bug", self.bugs.iter().filter_map(|row| row.failure.as_ref()));
        page + &replays("Bugs that fail only together", self.joint_failures.iter())
    }
}

fn fate(id: &String, selection: Selection, search: &Search, harmless: &Harmless) -> Fate {
    let is_reach_known = search.is_complete || !search.reaching.is_empty();
    let is_covered = selection == Selection::Fences && search.pairs().any(|pair| pair.run.bugs.contains(id));
    match search.failures.get(id) {
        Some(failure) if failure.run.has_faults => Fate::Found,
        Some(_) => Fate::Trivial,
        None if is_reach_known && !search.reaching.contains_key(id) => Fate::Unreached,
        None if !search.is_complete => Fate::Undecided,
        None if is_covered => Fate::Redundant,
        None if harmless.contains_key(id) => Fate::Harmless,
        None => Fate::Survived,
    }
}

/// A section with the finding and the command of each failure, unless there is none.
fn replays<'a>(heading: &str, failures: impl Iterator<Item = &'a Evidence>) -> String {
    let mut commands = String::new();
    for Evidence { failure, replay } in failures {
        commands += &format!("\n    # {}: {}\n    {replay}\n", failure.check, failure.finding);
    }
    if commands.is_empty() {
        return commands;
    }
    format!("\n## {heading}\n{commands}")
}

#[cfg(test)]
mod tests {
    use super::super::places::tests::bugs;
    use super::*;

    fn results(selection: Selection, is_complete: bool) -> Results {
        let bugs = bugs("fn f() { found(); trivial(); harmless(); survived(|| 1); unreached(); }");
        let mut search = Search { is_complete, ..Search::default() };
        search.reaching.extend(bugs[..4].iter().map(|bug| (bug.id.clone(), vec![7])));
        for (bug, has_faults) in bugs.iter().zip([true, false]) {
            let run = Run { has_faults, ..Run::new(7, &[]) };
            let failure = Failure { run, check: "order".to_owned(), finding: "late".to_owned() };
            search.failures.insert(bug.id.clone(), failure);
        }
        let run = Run::new(7, &[bugs[2].id.clone(), "other".to_owned()]);
        search.joint.push(Failure { run, check: "order".to_owned(), finding: String::new() });
        let harmless = parse_harmless(&format!("{} wrong\n{} only a hint", bugs[0].id, bugs[2].id)).unwrap();
        let bugs: Vec<_> = bugs.iter().collect();
        Results::new(String::new(), selection, &bugs, &search, &harmless, |run| {
            format!("replay {}", run.seed)
        })
    }

    #[test]
    fn the_rate_counts_only_found_and_surviving_bugs() {
        let results = results(Selection::Random, true);
        let fates: Vec<_> = results.bugs.iter().map(|row| row.fate).collect();
        assert_eq!(fates, [Fate::Found, Fate::Trivial, Fate::Harmless, Fate::Survived, Fate::Unreached]);
        let page = results.page();
        for piece in
            ["1 of the 2", "(50 %)", "a.rs:1` | `survived(\\|\\| 1);`", "only a hint", "    replay 7"]
        {
            assert!(page.contains(piece), "{piece} is not in {page}");
        }
    }

    #[test]
    fn an_unfinished_search_has_no_rate() {
        let results = results(Selection::Random, false);
        assert_eq!(results.found_percent, None);
        assert_eq!(results.with(Fate::Undecided).count(), 2);
    }

    #[test]
    fn all_fences_count_unless_another_covers_them() {
        let summary = results(Selection::Fences, true).summary();
        assert!(summary.contains("2 of the 4 that are not redundant (50 %)"), "{summary}");
        assert!(summary.contains("reaches 4 of all 5 fences (80 %)"), "{summary}");
    }

    #[test]
    fn a_harmless_bug_needs_one_reason() {
        assert!(parse_harmless("f-1 ").is_err());
        assert!(parse_harmless("f-1 a\nf-1 b").is_err());
        assert!(parse_harmless(include_str!("../../../mutants/harmless.txt")).is_ok());
    }
}
