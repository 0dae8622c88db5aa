//! What a report has checked, and what it could not check. Pure.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Serialize, Serializer};

use crate::columns::count;
use crate::output::printable;

/// The ineffective faults that the text names.
const NAMED_FAULTS_MAX: usize = 5;

/// A reason why the report may lack findings.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, thiserror::Error)]
pub enum Omission {
    #[error("the report did not finish in time")]
    TimedOut,
    #[error(
        "the recording reached its memory limit, so groups, transactions and later records were not checked"
    )]
    Full,
    #[error("some requests came faster than they could be recorded")]
    TooFast,
    #[error("requests in versions from before Kafka 0.11 were not checked")]
    OldProtocol,
    #[error("some batches or responses could not be decoded")]
    Undecodable,
    #[error("topic {0} was deleted while in use or before it could be read, so it was not checked in full")]
    Deleted(String),
    #[error("a topic that the application used was not checked: it is internal, absent, or hidden by an ACL")]
    Unlisted,
    #[error("topic {0} was not checked: allow User:ANONYMOUS to read it")]
    DeniedTopic(String),
    #[error("the offsets of group {0} were not checked: allow User:ANONYMOUS to describe the group")]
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

#[derive(Default, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Coverage {
    /// The records that were sent, without their retries.
    pub records: usize,
    pub topics: usize,
    #[serde(serialize_with = "serialize_len")]
    pub groups: BTreeSet<String>,
    pub transactions: usize,
    /// The faults that could not act, each with its reason.
    pub ineffective_faults: BTreeSet<String>,
}

fn serialize_len<S: Serializer>(names: &BTreeSet<String>, serializer: S) -> Result<S::Ok, S::Error> {
    names.len().serialize(serializer)
}

impl Coverage {
    pub fn is_empty(&self) -> bool {
        self.records == 0 && self.groups.is_empty() && self.transactions == 0
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let records = count(self.records, "record");
        let topics = count(self.topics, "topic");
        let groups = count(self.groups.len(), "group");
        let transactions = count(self.transactions, "transaction");
        write!(f, "Checked {records} in {topics}, {groups} and {transactions}.")?;
        if self.ineffective_faults.is_empty() {
            return Ok(());
        }

        let mut named: Vec<String> = self.ineffective_faults.iter().take(NAMED_FAULTS_MAX).cloned().collect();
        let hidden = self.ineffective_faults.len() - named.len();
        if hidden > 0 {
            named.push(format!("{hidden} more, which --json lists"));
        }
        write!(f, " Faults that could not act: {}.", printable(&named.join("; ")))
    }
}
