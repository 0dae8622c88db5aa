//! The report of a surviving node's disks, and the file format in which it is passed to the other survivors.

use std::collections::BTreeMap;

use norn_protocol::topic::TopicName;
use norn_protocol::types::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::metadata::State;

/// The disks of one stopped node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Report {
    pub node: NodeId,
    pub cluster_id: String,
    /// The id under which the node takes part in the quorum.
    pub log_id: Uuid,
    /// The number of the recovery that gave the node this id; 0 if none did.
    pub prepared_for: u32,
    /// The number of the latest recovery whose nodes this one has met; 0 if there is none.
    pub heard_of: u32,
    /// What could not be read, and why.
    pub problems: Vec<String>,
    /// Ordered by topic and partition.
    pub logs: Vec<FoundLog>,
    /// `None` if the node has no readable metadata log.
    pub metadata: Option<MetadataCopy>,
}

/// A metadata log up to its last entry, whether that is known to be committed or not.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MetadataCopy {
    /// The number of the recovery that began this log; 0 for the cluster's first log.
    pub recovery: u32,
    /// The log ids of its initial voters, by node.
    #[serde(rename = "founders")]
    pub initial_voters: BTreeMap<NodeId, Uuid>,
    /// The log ids of its voters, by node.
    pub voters: BTreeMap<NodeId, Uuid>,
    pub last_term: u64,
    pub last_index: u64,
    #[serde(with = "snapshot_text")]
    pub state: State,
}

/// The log of a partition.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FoundLog {
    pub topic_id: TopicId,
    pub topic: TopicName,
    pub partition: PartitionIndex,
    /// `None` if the log cannot be opened.
    pub end: Option<LogEnd>,
}

/// The end of a log. Of two non-empty logs, the one with the greater end has more committed records.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LogEnd {
    /// The epoch of the last record; [`LeaderEpoch::NONE`] for an empty log.
    pub epoch: LeaderEpoch,
    pub offset: Offset,
    /// No record before the end is known to be missing or corrupt.
    pub is_intact: bool,
}

/// The reason why some bytes are not a valid report.
#[derive(Debug, thiserror::Error)]
#[error("it is not a report that this version of `norn metadata recover --report` has written: {0}")]
pub struct ReportError(serde_json::Error);

impl Report {
    /// The number of the recovery whose quorum the node belongs to, or waits for.
    pub fn recovery(&self) -> u32 {
        self.metadata.as_ref().map_or(self.prepared_for, |copy| copy.recovery)
    }

    /// The report as one line of JSON.
    pub fn encode(&self) -> String {
        serde_json::to_string(self).expect("the keys of a report's maps are numbers") + "\n"
    }

    pub fn decode(bytes: &[u8]) -> Result<Report, ReportError> {
        serde_json::from_slice(bytes).map_err(ReportError)
    }
}

/// A state as the chunks of its snapshot, in base64. It lacks the users, whose keys stay in the data directory: the node that
/// bootstraps the new quorum takes them from its own log.
mod snapshot_text {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    use crate::metadata::State;

    const CHUNK_BYTES: usize = 256 << 10;

    pub fn serialize<S: Serializer>(state: &State, serializer: S) -> Result<S::Ok, S::Error> {
        serializer
            .collect_seq(state.without_users().snapshot(CHUNK_BYTES).map(|chunk| STANDARD.encode(chunk)))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<State, D::Error> {
        let texts = Vec::<String>::deserialize(deserializer)?;
        let chunks: Result<Vec<Vec<u8>>, _> = texts.iter().map(|text| STANDARD.decode(text)).collect();
        State::restore(chunks.map_err(D::Error::custom)?).map_err(D::Error::custom)
    }
}
