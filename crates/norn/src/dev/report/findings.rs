//! The report with its findings, doubts and coverage, as text and as JSON. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::Serialize;

use super::causes::{Cause, FindingKind};
use super::coverage::{Coverage, Omission};
use super::evidence::Evidence;
use crate::columns::count;
use crate::output::printable;

/// The offsets that a finding gives as examples.
const OFFSETS_MAX: usize = 5;
/// The entries of each list of a report.
const ENTRIES_MAX: usize = 1000;
/// The lines of each list in the text.
const LINES_MAX: usize = 10;

/// Counts records, and keeps their lowest offsets.
#[derive(Default, Debug, Serialize)]
pub struct Tally {
    records: u64,
    offsets: BTreeSet<i64>,
}

impl Tally {
    pub fn add(&mut self, offset: Option<i64>) {
        self.records += 1;
        if let Some(offset) = offset {
            self.offsets.insert(offset);
        }
        if self.offsets.len() > OFFSETS_MAX {
            self.offsets.pop_last();
        }
    }

    pub fn is_empty(&self) -> bool {
        self.records == 0
    }

    pub fn in_partition(self, topic: &str, partition: i32) -> Affected {
        Affected { topic: topic.to_owned(), partition, tally: self }
    }
}

/// Some records of one partition.
#[derive(Debug, Serialize)]
pub struct Affected {
    topic: String,
    partition: i32,
    #[serde(flatten)]
    tally: Tally,
}

impl fmt::Display for Affected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Tally { records, offsets } = &self.tally;
        let plural = if *records == 1 { "" } else { "s" };
        write!(f, "{records} record{plural} of {}-{}", self.topic, self.partition)?;
        if offsets.is_empty() {
            return Ok(());
        }
        let examples: Vec<String> = offsets.iter().map(i64::to_string).collect();
        let more = if *records > offsets.len() as u64 { ", ..." } else { "" };
        write!(f, " (offset{plural} {}{more})", examples.join(", "))
    }
}

/// The producer, transaction or group that a finding is about.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Party {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transactional_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
}

impl Party {
    pub fn client(id: &str) -> Party {
        Party { client_id: Some(id.to_owned()), ..Party::default() }
    }

    pub fn group(id: &str) -> Party {
        Party { group: Some(id.to_owned()), ..Party::default() }
    }
}

#[derive(Debug, Serialize)]
struct Subject {
    #[serde(flatten)]
    party: Party,
    #[serde(flatten)]
    affected: Option<Affected>,
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Party { client_id, transactional_id, group } = &self.party;
        let mut parts: Vec<String> = self.affected.iter().map(Affected::to_string).collect();
        for (label, name) in [("client", client_id), ("transactional id", transactional_id), ("group", group)]
        {
            if let Some(name) = name.as_ref().filter(|name| !name.is_empty()) {
                parts.push(format!("{label} {name}"));
            }
        }
        f.write_str(&parts.join(", "))
    }
}

/// The properties that the records of one finding or doubt have in common.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Violation {
    pub cause: Cause,
    /// Whether the history proves the violation. Otherwise it is a doubt.
    pub is_proven: bool,
    pub evidence: Option<Evidence>,
    pub partition: i32,
    pub party: Party,
}

/// The violations in one topic, each with its records.
#[derive(Default)]
pub struct Violations(BTreeMap<Violation, Tally>);

impl Violations {
    /// Counts a record, which has no offset if it was never written.
    pub fn add(&mut self, violation: Violation, offset: Option<i64>) {
        self.0.entry(violation).or_default().add(offset);
    }
}

#[derive(Debug, Serialize)]
struct Finding {
    kind: FindingKind,
    #[serde(flatten)]
    subject: Subject,
    /// The explanation, followed by the evidence.
    cause: String,
    #[serde(skip)]
    explanation: String,
    #[serde(rename = "cure")]
    fix: &'static str,
    evidence: Option<Evidence>,
    #[serde(skip)]
    may_be_pending: bool,
}

impl Finding {
    fn new(cause: Cause, evidence: Option<Evidence>, subject: Subject) -> Finding {
        let explanation = cause.explanation(evidence);
        let text = match evidence {
            Some(evidence) => format!("{explanation} Evidence: {evidence}."),
            None => explanation.clone(),
        };
        Finding {
            kind: cause.kind(),
            subject,
            cause: text,
            explanation,
            fix: cause.fix(),
            evidence,
            may_be_pending: cause.may_be_pending(),
        }
    }
}

/// The result of a run, or of its part since a checkpoint. Its text ends with a newline, and its JSON is an object.
#[derive(Default, Debug, Serialize)]
pub struct Report {
    /// The findings, sorted by kind and cause. The doubts are sorted in the same way.
    findings: Vec<Finding>,
    doubts: Vec<Finding>,
    refetched: Vec<Subject>,
    incomplete: BTreeSet<String>,
    pub(super) coverage: Coverage,
}

impl Report {
    pub fn of_failed_cluster() -> Report {
        Report::omitting(Omission::FailedCluster)
    }

    pub(super) fn omitting(omission: Omission) -> Report {
        let mut report = Report::default();
        report.omit(omission);
        report
    }

    pub fn has_findings(&self) -> bool {
        self.has_findings_except(&[])
    }

    pub fn has_findings_except(&self, allowed: &[FindingKind]) -> bool {
        self.findings.iter().any(|finding| !allowed.contains(&finding.kind))
    }

    pub fn has_doubts(&self) -> bool {
        !self.doubts.is_empty()
    }

    pub fn is_complete(&self) -> bool {
        self.incomplete.is_empty()
    }

    /// Whether the report is complete, and has checked a record, a group or a transaction.
    pub fn is_covered(&self) -> bool {
        self.is_complete() && !self.coverage.is_empty()
    }

    pub(super) fn add_violations(&mut self, topic: &str, violations: Violations) {
        for (violation, tally) in violations.0 {
            let affected = Some(tally.in_partition(topic, violation.partition));
            let subject = Subject { party: violation.party, affected };
            self.add(Finding::new(violation.cause, violation.evidence, subject), violation.is_proven);
        }
    }

    /// A crash since the transaction's last request makes it a doubt: the application may have had no time to abort it.
    pub(super) fn add_open_transaction(&mut self, id: &str, crash: Option<Evidence>) {
        let party = Party { transactional_id: Some(id.to_owned()), ..Party::default() };
        self.add(Finding::new(Cause::NotEnded, crash, Subject { party, affected: None }), crash.is_none());
    }

    /// Turns the findings that a running application may yet resolve into doubts.
    pub fn doubt_pending_work(&mut self) {
        for finding in std::mem::take(&mut self.findings) {
            let is_proven = !finding.may_be_pending;
            self.add(finding, is_proven);
        }
    }

    fn add(&mut self, finding: Finding, is_proven: bool) {
        let list = if is_proven { &mut self.findings } else { &mut self.doubts };

        // A full list still takes the first entry of each kind, since the exit status depends on the kinds.
        let is_new_kind = list.binary_search_by_key(&finding.kind, |other| other.kind).is_err();
        if list.len() >= ENTRIES_MAX && !is_new_kind {
            self.note_full_list();
            return;
        }
        let index =
            list.partition_point(|other| (other.kind, &other.cause) <= (finding.kind, &finding.cause));
        list.insert(index, finding);
    }

    pub(super) fn add_refetched(&mut self, group: &str, affected: Affected) {
        if self.admits(self.refetched.len()) {
            self.refetched.push(Subject { party: Party::group(group), affected: Some(affected) });
        }
    }

    pub(super) fn add_ineffective_fault(&mut self, text: String) {
        if self.coverage.ineffective_faults.len() < ENTRIES_MAX {
            self.coverage.ineffective_faults.insert(text);
        }
    }

    pub(super) fn omit(&mut self, omission: Omission) {
        if self.admits(self.incomplete.len()) {
            self.incomplete.insert(omission.to_string());
        }
    }

    /// Whether a list of this length may grow. If not, the report says so.
    fn admits(&mut self, len: usize) -> bool {
        if len >= ENTRIES_MAX {
            self.note_full_list();
        }
        len < ENTRIES_MAX
    }

    fn note_full_list(&mut self) {
        self.incomplete.insert(format!("a list ends after {ENTRIES_MAX} entries"));
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.has_findings() {
            writeln!(f, "{}:", count(self.findings.len(), "finding"))?;
        } else if self.is_complete() {
            writeln!(f, "No findings.")?;
        } else {
            writeln!(f, "No findings, but the report is incomplete.")?;
        }
        write_findings(f, "", &self.findings)?;
        if !self.doubts.is_empty() {
            writeln!(
                f,
                "{}, which a correct application can also cause:",
                count(self.doubts.len(), "doubt")
            )?;
        }
        write_findings(f, "possibly ", &self.doubts)?;
        write_list(f, "fetched again (no finding)", self.refetched.iter())?;
        write_list(f, "incomplete", self.incomplete.iter())?;
        writeln!(f, "{}", self.coverage)
    }
}

fn write_findings(f: &mut fmt::Formatter<'_>, prefix: &str, findings: &[Finding]) -> fmt::Result {
    for alike in findings.chunk_by(|a, b| a.cause == b.cause) {
        let Finding { kind, explanation, fix, evidence, .. } = &alike[0];
        write_list(f, &format!("{prefix}{kind}"), alike.iter().map(|finding| &finding.subject))?;
        writeln!(f, "    cause: {explanation}")?;
        if let Some(evidence) = evidence {
            writeln!(f, "    evidence: {evidence}")?;
        }
        writeln!(f, "    cure: {fix}")?;
    }
    Ok(())
}

fn write_list<T: fmt::Display>(
    f: &mut fmt::Formatter<'_>,
    label: &str,
    items: impl ExactSizeIterator<Item = T>,
) -> fmt::Result {
    let hidden = items.len().saturating_sub(LINES_MAX);
    for item in items.take(LINES_MAX) {
        writeln!(f, "  {label}: {}", printable(&item.to_string()))?;
    }
    if hidden > 0 {
        writeln!(f, "  {label}: {hidden} more, which --json lists")?;
    }
    Ok(())
}
