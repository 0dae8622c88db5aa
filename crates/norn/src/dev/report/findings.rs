//! The report with its findings, their causes and cures, as text and as JSON. Pure.

use std::collections::BTreeSet;
use std::fmt;

use norn_protocol::ErrorCode;
use serde::Serialize;

use crate::output::printable;

/// The offsets that a finding gives as examples.
const OFFSETS_MAX: usize = 5;
/// The entries of each list of a report.
const ENTRIES_MAX: usize = 1000;
/// The lines of each list in the text.
const LINES_MAX: usize = 10;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Cause {
    NoIdempotence,
    LeaderOnly,
    TooFewReplicas,
    NoAcks,
    Rejected { code: i16 },
    Unanswered,
    CommittedAhead,
    NotEnded,
}

impl Cause {
    fn kind(self) -> &'static str {
        match self {
            Cause::NoIdempotence => "duplicated",
            Cause::LeaderOnly | Cause::TooFewReplicas => "lost",
            Cause::NoAcks | Cause::Rejected { .. } | Cause::Unanswered => "unwritten",
            Cause::CommittedAhead => "skipped",
            Cause::NotEnded => "open-transaction",
        }
    }

    fn explanation(self) -> String {
        let text = match self {
            Cause::NoIdempotence => "A producer without idempotence repeated records that were already written.",
            Cause::LeaderOnly => "With acks=1 the leader acknowledged the records, and was replaced before a follower had them.",
            Cause::TooFewReplicas => "The records were acknowledged with acks=all, but the present leader does not have them.",
            Cause::NoAcks => "With acks=0 the producer never learns that a write has failed.",
            Cause::Rejected { code } => {
                let error = ErrorCode::try_from_code(code).unwrap_or(ErrorCode::UnknownServerError);
                return format!("The producer's last attempt was rejected with {error:?}.");
            }
            Cause::Unanswered => "The producer's last attempt got no response.",
            Cause::CommittedAhead => "The group committed past records that were never sent to it.",
            Cause::NotEnded => "The transaction was neither committed nor aborted. It blocks read_committed consumers until it times out.",
        };
        text.to_owned()
    }

    fn cure(self) -> &'static str {
        match self {
            Cause::NoIdempotence => "Set enable.idempotence=true, and leave retries to the client.",
            Cause::LeaderOnly | Cause::NoAcks => "Set acks=all and enable.idempotence=true.",
            Cause::TooFewReplicas => "Use three replicas, min.insync.replicas=2 and unclean.leader.election.enable=false.",
            Cause::Rejected { code } if ErrorCode::try_from_code(code).is_some_and(|error| !error.is_retriable()) => {
                "Check the result of each send. No retry cures this error: change the record or the settings."
            }
            Cause::Rejected { .. } | Cause::Unanswered => {
                "Check the result of each send, leave time for retries (delivery.timeout.ms), and flush before the end."
            }
            Cause::CommittedAhead => "Commit the offset of the last processed record plus one, for its own partition.",
            Cause::NotEnded => "Abort the transaction after an error. After a fatal one, initialise a new producer with the same id.",
        }
    }
}

/// A reason why the report may lack findings.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, thiserror::Error)]
pub enum Omission {
    #[error("the recorded traffic was not decoded in time, so nothing was checked")]
    NoRecording,
    #[error("the recording reached its limit of memory, so groups and later records were not checked")]
    Full,
    #[error("some requests came faster than they could be recorded")]
    TooFast,
    #[error("requests in versions from before Kafka 0.11 were not checked")]
    OldProtocol,
    #[error("some batches or responses could not be decoded")]
    Undecodable,
    #[error("topic {0} was deleted, so it was not checked")]
    Deleted(String),
    #[error("an unknown topic may have been deleted, so no topic was checked")]
    UnknownDeletion,
    #[error("the commits of group {0} before a request to delete its offsets were not checked")]
    DeletedOffsets(String),
    #[error(
        "a topic that the application used was not checked: it is internal, absent, or hidden by an ACL"
    )]
    Unlisted,
    #[error("topic {0} was not checked: allow User:ANONYMOUS to read it")]
    DeniedTopic(String),
    #[error("group {0} was not checked: allow User:ANONYMOUS to describe it")]
    DeniedGroup(String),
    #[error("a quota may still delay records with acks=0 for topic {0}, so they were not checked")]
    Delayed(String),
    #[error(
        "retention, compaction or DeleteRecords removed records of topic {0}, so it was checked only in part"
    )]
    Removed(String),
    #[error("topic {0} was not read to its end")]
    PartlyRead(String),
    #[error("a quota throttled the report from topic {0} on: allow User:ANONYMOUS to change quotas")]
    Throttled(String),
    #[error("the cluster has failed, so nothing was checked")]
    FailedCluster,
    #[error("the cluster could not be read: {0}")]
    Unreadable(String),
}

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

#[derive(Debug, Serialize)]
#[serde(untagged, rename_all_fields = "camelCase")]
enum Subject {
    Producer {
        client_id: String,
        #[serde(flatten)]
        affected: Affected,
    },
    Group {
        group: String,
        #[serde(flatten)]
        affected: Affected,
    },
    Transaction {
        transactional_id: String,
    },
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Subject::Producer { client_id, affected } if client_id.is_empty() => write!(f, "{affected}"),
            Subject::Producer { client_id, affected } => write!(f, "{affected}, client {client_id}"),
            Subject::Group { group, affected } => write!(f, "{affected}, group {group}"),
            Subject::Transaction { transactional_id } => write!(f, "transactional id {transactional_id}"),
        }
    }
}

#[derive(Debug, Serialize)]
pub struct Finding {
    kind: &'static str,
    #[serde(flatten)]
    subject: Subject,
    cause: String,
    cure: &'static str,
}

impl Finding {
    fn new(cause: Cause, subject: Subject) -> Finding {
        Finding { kind: cause.kind(), subject, cause: cause.explanation(), cure: cause.cure() }
    }

    pub fn of_producer(cause: Cause, client: &str, affected: Affected) -> Finding {
        Finding::new(cause, Subject::Producer { client_id: client.to_owned(), affected })
    }

    pub fn skipped(group: &str, affected: Affected) -> Finding {
        Finding::new(Cause::CommittedAhead, Subject::Group { group: group.to_owned(), affected })
    }

    pub fn open_transaction(id: &str) -> Finding {
        Finding::new(Cause::NotEnded, Subject::Transaction { transactional_id: id.to_owned() })
    }
}

/// The result of a run. Its text ends with a newline, and its JSON is an object.
#[derive(Default, Debug, Serialize)]
pub struct Report {
    /// The findings, sorted by kind and cause.
    findings: Vec<Finding>,
    refetched: Vec<Subject>,
    incomplete: BTreeSet<String>,
}

impl Report {
    pub fn of_failed_cluster() -> Report {
        let mut report = Report::default();
        report.omit(Omission::FailedCluster);
        report
    }

    pub fn has_findings(&self) -> bool {
        !self.findings.is_empty()
    }

    pub fn is_complete(&self) -> bool {
        self.incomplete.is_empty()
    }

    pub(super) fn add(&mut self, finding: Finding) {
        if self.admits(self.findings.len()) {
            let index = self
                .findings
                .partition_point(|other| (other.kind, &other.cause) <= (finding.kind, &finding.cause));
            self.findings.insert(index, finding);
        }
    }

    pub(super) fn add_refetched(&mut self, group: &str, affected: Affected) {
        if self.admits(self.refetched.len()) {
            self.refetched.push(Subject::Group { group: group.to_owned(), affected });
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
            self.incomplete.insert(format!("a list ends after {ENTRIES_MAX} entries"));
        }
        len < ENTRIES_MAX
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.findings.len() {
            0 if self.is_complete() => writeln!(f, "No findings.")?,
            0 => writeln!(f, "No findings, but the report is incomplete.")?,
            1 => writeln!(f, "1 finding:")?,
            count => writeln!(f, "{count} findings:")?,
        }
        for alike in self.findings.chunk_by(|a, b| a.cause == b.cause) {
            let Finding { kind, cause, cure, .. } = &alike[0];
            write_list(f, kind, alike.iter().map(|finding| &finding.subject))?;
            writeln!(f, "    cause: {cause}")?;
            writeln!(f, "    cure: {cure}")?;
        }
        write_list(f, "fetched again (no finding)", self.refetched.iter())?;
        write_list(f, "incomplete", self.incomplete.iter())
    }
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
