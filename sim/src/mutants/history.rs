//! Stores the runs with mutants as JSON lines. The result table is computed from this file, and a later invocation resumes from
//! it.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::path::Path;

use serde::{Deserialize, Serialize};

/// The result of a run for its mutant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "kebab-case")]
pub enum Outcome {
    /// The run has passed, or has failed only by checks that do not suffice.
    Undetected,
    /// A listed check has failed. `finding` is the first line of its report.
    Detected { check: String, finding: String },
    /// Only checks have failed that the header does not list.
    Unlisted { check: String },
    /// The mutant also fails without faults, so the detection proves nothing.
    Blunt { check: String },
    /// The run fails without the mutant too.
    FailsAnyway,
}

/// One run with a mutant.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Trial {
    /// The binary's identity; see [`crate::sweep::build::id`].
    pub build: String,
    pub mutant: String,
    pub seed: u64,
    /// Whether the run counts in the result table. A stored seed does not, because it is known to detect the mutant.
    pub is_counted: bool,
    #[serde(flatten)]
    pub outcome: Outcome,
    pub virtual_s: f64,
    pub cpu_s: f64,
}

impl Trial {
    /// The check that has detected the mutant, and its finding.
    pub fn detection(&self) -> Option<(&str, &str)> {
        match &self.outcome {
            Outcome::Detected { check, finding } => Some((check, finding)),
            _ => None,
        }
    }
}

/// Adds a line.
pub fn add(path: &Path, trial: &Trial) -> io::Result<()> {
    let line = serde_json::to_string(trial).map_err(io::Error::other)? + "\n";
    OpenOptions::new().create(true).append(true).open(path)?.write_all(line.as_bytes())
}

/// Reads all lines.
pub fn read(path: &Path) -> io::Result<Vec<Trial>> {
    let lines = fs::read_to_string(path)?;
    lines.lines().map(|line| serde_json::from_str(line).map_err(io::Error::other)).collect()
}

/// Leaves out the trials of earlier builds, in which a seed may have meant another run.
pub fn keep_last_build(mut trials: Vec<Trial>) -> Vec<Trial> {
    let last = trials.last().map(|trial| trial.build.clone());
    trials.retain(|trial| Some(&trial.build) == last.as_ref());
    trials
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A counted run of the mutant `m`.
    pub fn trial(seed: u64, is_detected: bool) -> Trial {
        let detected = Outcome::Detected { check: "order".to_owned(), finding: format!("{seed} | late") };
        Trial {
            build: "b".to_owned(),
            mutant: "m".to_owned(),
            seed,
            is_counted: true,
            outcome: if is_detected { detected } else { Outcome::Undetected },
            virtual_s: 100.0,
            cpu_s: 2.0,
        }
    }

    #[test]
    fn the_trials_of_earlier_builds_do_not_count() {
        let earlier = Trial { build: "a".to_owned(), ..trial(1, true) };
        assert_eq!(keep_last_build(vec![earlier, trial(2, true)]), [trial(2, true)]);
    }

    #[test]
    fn trials_read_back() {
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        let trials = [trial(1, false), trial(2, true)];
        for trial in &trials {
            add(&path, trial).unwrap();
        }
        assert_eq!(read(&path).unwrap(), trials);
    }
}
