//! The result of one run, as text and as JSON.

use std::fmt;

use serde::Serialize;

use super::application::History;
use super::faults::Fault;
use super::report::Report;
use crate::columns::count;
use crate::output::{note, print, printable};

/// The exit status if the report, the application or the cluster fails a run.
pub(super) const FAILED: u8 = 1;

/// A reason why a run that has passed proves less than it seems to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Caveat {
    NoFault,
    Findings,
    Doubts,
    Incomplete,
}

impl fmt::Display for Caveat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Caveat::NoFault => "without a fault",
            Caveat::Findings => "with findings",
            Caveat::Doubts => "with doubts",
            Caveat::Incomplete => "with an incomplete report",
        })
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Outcome {
    pub seed: Option<u64>,
    /// The exit status of `norn dev` for this run.
    pub status: u8,
    pub command_status: Option<u8>,
    /// Why the status is not 0.
    pub failure: Option<String>,
    /// `None` without `--app`.
    pub application: Option<History>,
    /// The command line that repeats a failed seed.
    pub repeat: Option<String>,
    pub faults: Vec<Fault>,
    pub missed_faults: Vec<Fault>,
    #[serde(flatten)]
    pub report: Report,
}

impl Outcome {
    pub fn fail(&mut self, status: u8, reason: String) {
        self.status = status;
        self.failure = Some(reason);
    }

    pub fn caveats(&self) -> Vec<Caveat> {
        let candidates = [
            (Caveat::NoFault, self.faults.is_empty()),
            (Caveat::Findings, self.report.has_findings()),
            (Caveat::Doubts, self.report.has_doubts()),
            (Caveat::Incomplete, !self.report.is_complete()),
        ];
        candidates.into_iter().filter(|(_, applies)| *applies).map(|(caveat, _)| caveat).collect()
    }

    /// Text goes to standard error, since standard output belongs to the command.
    pub fn print(&self, as_json: bool) {
        if as_json {
            // The last line of the user's processes may lack its newline.
            let may_follow_output =
                self.command_status.is_some() || self.application.is_some() || self.status != 0;
            let separator = if may_follow_output { "\n" } else { "" };
            let json = serde_json::to_string(self).expect("all keys of a report are strings");
            print(&format!("{separator}{json}\n"));
        } else {
            note(self.to_string().trim_end());
        }

        if let Some(failure) = &self.failure {
            // A command has explained its own failure.
            if self.command_status != Some(self.status) {
                note(&format!("norn dev: {failure}"));
            }
        }
        if let (Some(seed), Some(repeat)) = (self.seed, &self.repeat) {
            note(&format!(
                "norn dev: seed {seed} failed with status {}. Repeat it with:\n  {repeat}",
                self.status
            ));
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.faults.is_empty() {
            writeln!(f, "norn dev: {} struck", count(self.faults.len(), "fault"))?;
        } else if self.seed.is_some() {
            writeln!(f, "norn dev: 0 faults struck, so this seed has tested no failure")?;
        }
        for fault in &self.faults {
            writeln!(f, "  {fault}")?;
        }
        for fault in &self.missed_faults {
            let reason = printable(fault.error.as_deref().unwrap_or_default());
            writeln!(f, "norn dev: {} did not strike: {reason}", fault.spec.fault)?;
        }
        write!(f, "{}", self.report)
    }
}
