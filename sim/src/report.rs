//! The result of one seed: the verdict, as exit code and as JSON, and statistics.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::process::ExitCode;

use norn_clients::check::file::HistoryFile;
use norn_clients::check::{AckTimes, Violation};
use norn_env::sim;
use serde::{Deserialize, Serialize};

use crate::signature::masked;
use crate::timeline::Timeline;

/// The commit of this binary; `unknown` without git.
pub const COMMIT: &str = env!("NORN_COMMIT");

/// The prefix of the output line with a child's report.
pub const REPORT_MARK: &str = "report=";

/// The lines of a finding that a sweep shows, since stacks are long.
const FINDING_LINES_MAX: usize = 12;

/// The verdicts. Their numbers are exit codes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[derive(strum::Display, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum Verdict {
    Pass = 0,
    /// A check found a violated guarantee.
    Correctness = 10,
    /// An operation did not end within its limit of virtual time.
    Liveness = 11,
    /// Virtual time made no progress.
    Hang = 12,
    /// A panic, or the death of the process.
    Crash = 13,
    /// One seed produced two traces.
    Nondeterminism = 14,
    /// The simulator failed, or the run did too little to prove anything.
    Harness = 15,
    /// The run ended before the checkers ran.
    #[default]
    NotJudged = 16,
}

impl Verdict {
    /// The name that reports and mutants' headers use.
    pub fn name(self) -> &'static str {
        self.into()
    }
}

impl From<Verdict> for ExitCode {
    fn from(verdict: Verdict) -> Self {
        Self::from(verdict as u8)
    }
}

/// A finding of a checker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The checker's stable name, or the verdict's if there is no checker.
    pub checker: String,
    pub detail: String,
    /// The virtual time at which the failure was detected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_ms: Option<u64>,
    /// The name of the host, if it concerns one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

impl Finding {
    /// Creates a finding at the current virtual time. Its node is the running host, or else the first broker that `detail` names.
    pub fn new(checker: &str, detail: impl Into<String>) -> Self {
        let detail = detail.into();
        let world = sim::try_world();
        let mut words = detail.split(|c: char| !c.is_alphanumeric() && c != '-');
        let named =
            words.find(|word| word.strip_prefix("broker-").is_some_and(|id| id.parse::<u8>().is_ok()));
        // Node 0 is the simulator.
        let running =
            world.as_ref().map(|_| sim::node::current()).filter(|key| *key > 0).map(sim::node::name);
        let node = running.or(named.map(str::to_owned));
        Self {
            checker: checker.to_owned(),
            detail,
            at_ms: world.map(|world| world.elapsed().as_millis() as u64),
            node,
        }
    }

    /// A finding in the clients' history. Its time is the last one that it names.
    pub fn from_violation(violation: Violation) -> Self {
        let Violation { checker, detail } = violation;
        let times =
            detail.split("at ").skip(1).filter_map(|rest| rest.split_once(" s")?.0.parse::<f64>().ok());
        let named = times.map(|seconds| (seconds * 1e3).round() as u64).max();
        let finding = Self::new(checker, detail);
        Self { at_ms: named.or(finding.at_ms), ..finding }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (first, rest) = self.detail.split_at(self.detail.find('\n').unwrap_or(self.detail.len()));
        let node = self.node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
        let place = self.at_ms.map(|ms| format!(" (at {:.3} s{node})", ms as f64 / 1e3)).unwrap_or_default();
        write!(f, "{}: {first}{place}{rest}", self.checker)
    }
}

/// The range of Raft terms in which a cluster had a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// The term of its first leader.
    pub first: u64,
    /// The term of its last leader.
    pub last: u64,
}

/// The result of one seed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    pub seed: u64,
    /// The commit that the simulator was built from.
    #[serde(default)]
    pub commit: String,
    /// The build and its options; only in the files of sweeps.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub build: String,
    pub verdict: Verdict,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<Finding>,
    /// The hash of the trace, and its number of events.
    pub hash: String,
    pub events: u64,
    /// The intermediate hashes of the trace, if requested.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub chain: Vec<u64>,
    /// The recorded events of the trace, if requested.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub captured: Vec<String>,
    /// The history of an offset, if requested.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub history: Vec<String>,
    pub virtual_s: f64,
    pub wall_s: f64,
    pub cpu_s: f64,
    /// Whether addresses were randomised in this process.
    pub aslr: bool,
    /// How often each kind of fault was applied.
    #[serde(default)]
    pub faults: BTreeMap<String, u64>,
    /// How often each probe was reached.
    #[serde(default)]
    pub probes: BTreeMap<String, u64>,
    /// The mutants whose `mutant!` was evaluated, in a build with mutants of which none is enabled.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub reached: BTreeSet<String>,
    /// The percentage of the chaos phase in which partitions were checked strictly, with no errors or long delays tolerated.
    #[serde(default)]
    pub judged_percent: u64,
    #[serde(default)]
    pub acked_records: u64,
    /// The latencies of acknowledgements, by topic.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub acks: BTreeMap<String, AckTimes>,
    #[serde(default)]
    pub fetched_records: u64,
    #[serde(default)]
    pub commits: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub terms: Option<Terms>,
    /// The wait-for report of a failed seed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waits: Vec<String>,
    /// The first error lines in the broker's log.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<String>,
    /// The timeline, if the run was recorded. It is not serialised.
    #[serde(skip)]
    pub timeline: Option<Box<Timeline>>,
    /// The whole history, if requested. Stays in this process.
    #[serde(skip)]
    pub exported: Option<Box<HistoryFile>>,
}

impl Report {
    /// A report with a verdict and a finding only.
    pub fn bare(seed: u64, verdict: Verdict, finding: Finding) -> Self {
        let commit = COMMIT.to_owned();
        let hash = "none".to_owned();
        Self { seed, commit, verdict, findings: vec![finding], hash, ..Self::default() }
    }

    /// The first finding with its original details.
    pub fn first_finding(&self) -> String {
        let shown = self.findings.first().map(Finding::to_string).unwrap_or_default();
        shown.lines().take(FINDING_LINES_MAX).collect::<Vec<_>>().join("\n    ")
    }

    /// The last line of a run's output.
    pub fn line(&self) -> String {
        let Self { seed, verdict, hash, events, virtual_s, wall_s, judged_percent, .. } = self;
        format!(
            "seed={seed} verdict={verdict} hash={hash}@{events} events={events} virtual={virtual_s:.1}s wall={wall_s:.2}s judged={judged_percent}%"
        )
    }

    /// The key that groups equal failures: the checker and its message, without numbers and names.
    pub fn signature(&self) -> String {
        match self.findings.first() {
            None => self.verdict.to_string(),
            Some(finding) => {
                format!("{} {}: {}", self.verdict, finding.checker, masked(&finding.detail))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_that_differ_in_numbers_only_have_one_signature() {
        let of =
            |detail: &str| Report::bare(1, Verdict::Correctness, Finding::new("order", detail)).signature();
        assert_eq!(of("offset 17 of t-3 before 9\nmore"), of("offset 2 of t-11 before 1234\nother"));
        assert_ne!(of("offset 17 lost"), of("offset 17 doubled"));
    }

    #[test]
    fn a_violation_has_the_last_time_and_the_first_broker_that_it_names() {
        let detail = "sent at 7.500 s to broker-2, known at 3.000 s, took 9.0 s\nmore".to_owned();
        let shown = Finding::from_violation(Violation { checker: "order", detail }).to_string();
        assert!(shown.ends_with("took 9.0 s (at 7.500 s on broker-2)\nmore"), "{shown}");
    }
}
