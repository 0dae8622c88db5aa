//! The failure that a reduced tape must still show.

use std::fmt;

use crate::report::{Finding, Report, Verdict};
use crate::signature::masked;

/// The verdict of a failure and the failed check. For a panic or a hang, also its location. A lost record is the same
/// failure in any partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Symptom {
    pub verdict: Verdict,
    pub checker: String,
    /// The finding's message, if it matters.
    signature: Option<String>,
}

impl Symptom {
    /// The symptom of a failed run. `None` if the run passed or did not complete. With `exact`, the message matters
    /// too.
    pub fn from_report(report: &Report, exact: bool) -> Option<Self> {
        let placed = match report.verdict {
            Verdict::Pass | Verdict::NotJudged | Verdict::Harness => return None,
            Verdict::Crash | Verdict::Hang => true,
            Verdict::Correctness | Verdict::Liveness | Verdict::Nondeterminism => exact,
        };
        let first = report.findings.first()?;
        let signature = placed.then(|| masked(&first.detail));
        Some(Self { verdict: report.verdict, checker: first.checker.clone(), signature })
    }

    /// Whether `report` shows this symptom.
    pub fn shows_in(&self, report: &Report) -> bool {
        report.verdict == self.verdict && report.findings.iter().any(|finding| self.describes(finding))
    }

    /// Returns whether the finding matches this symptom. It need not be the first finding, because one bug's effects can appear
    /// in any order.
    pub fn describes(&self, finding: &Finding) -> bool {
        let is_same = self.signature.as_ref().is_none_or(|signature| *signature == masked(&finding.detail));
        finding.checker == self.checker && is_same
    }
}

impl fmt::Display for Symptom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.verdict, self.checker)?;
        if let Some(signature) = &self.signature {
            write!(f, " ({signature})")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(verdict: Verdict, checker: &str, detail: &str) -> Report {
        Report::bare(1, verdict, Finding::new(checker, detail))
    }

    #[test]
    fn only_panics_and_hangs_are_distinguished_by_location() {
        let lost = report(Verdict::Correctness, "acked-durable", "is missing");
        let symptom = Symptom::from_report(&lost, false).unwrap();
        assert!(symptom.shows_in(&report(Verdict::Correctness, "acked-durable", "is elsewhere")));
        assert!(!symptom.shows_in(&report(Verdict::Correctness, "order", "is missing")));
        assert!(!symptom.shows_in(&report(Verdict::Crash, "acked-durable", "is missing")));
        let exact = Symptom::from_report(&lost, true).unwrap();
        assert!(!exact.shows_in(&report(Verdict::Correctness, "acked-durable", "is elsewhere")));
        let panic = report(Verdict::Crash, "no-panic", "index out of range at a.rs");
        let symptom = Symptom::from_report(&panic, false).unwrap();
        assert!(symptom.shows_in(&panic));
        assert!(!symptom.shows_in(&report(Verdict::Crash, "no-panic", "overflow at b.rs")));
    }

    #[test]
    fn a_check_counts_beside_another_failure() {
        let symptom = Symptom::from_report(&report(Verdict::Correctness, "order", "offset 1"), true).unwrap();
        let mut both = report(Verdict::Correctness, "acked-durable", "y");
        both.findings.push(Finding::new("order", "offset 2"));
        assert!(symptom.shows_in(&both));
    }

    #[test]
    fn a_passed_run_has_no_symptom() {
        for verdict in [Verdict::Pass, Verdict::NotJudged, Verdict::Harness] {
            assert_eq!(Symptom::from_report(&report(verdict, "x", "y"), false), None);
        }
    }
}
