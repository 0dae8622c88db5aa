//! The subscriptions and assignments inside the classic protocol (`ConsumerProtocolSubscription` and
//! `ConsumerProtocolAssignment`). A later version only adds fields at the end.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use norn_protocol::PartitionIndex;

use crate::assignor::Assignment;
use crate::group::event::Protocol;
use crate::group::topics::Topics;
use crate::record_format::{Reader, RecordError, Writer};

const VERSION_MAX: i16 = 3;
const NULL_LEN: i32 = -1;
/// The name of an assignor that ignores the user data in assignments. librdkafka nevertheless copies the subscription's user data
/// there.
const COOPERATIVE_STICKY: &str = "cooperative-sticky";

/// The subscription that a consumer sends with JoinGroup.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Subscription {
    pub(super) topic_names: BTreeSet<Arc<str>>,
    /// The partitions of existing topics that a cooperative consumer keeps during the rebalance.
    pub(super) owned: Assignment,
    pub(super) rack_id: Option<Arc<str>>,
}

/// Decodes the metadata of the preferred protocol. All protocols of a consumer have the same topics.
pub(super) fn subscription(protocols: &[Protocol], topics: &dyn Topics) -> Result<Subscription, RecordError> {
    let mut reader = Reader::new(&protocols.first().ok_or(RecordError::Null)?.metadata);
    let version = reader.i16()?;
    let topic_names =
        (0..reader.array_len(false)?).map(|_| reader.string(false)).collect::<Result<_, _>>()?;
    let mut subscription = Subscription { topic_names, ..Subscription::default() };
    if version >= 1 {
        user_data(&mut reader)?;
        subscription.owned = partitions(&mut reader, topics)?;
    }
    if version >= 3 {
        let _generation = reader.i32()?;
        subscription.rack_id = reader.nullable_string(false)?;
    }
    Ok(subscription)
}

/// Decodes the assignment from a group's leader. `None` if it is invalid, or has user data that the group's `protocol` may need: the
/// coordinator cannot compute them.
pub(super) fn assignment(bytes: &[u8], protocol: Option<&str>, topics: &dyn Topics) -> Option<Assignment> {
    if bytes.is_empty() {
        return Some(Assignment::new());
    }
    let mut reader = Reader::new(bytes);
    let _version = reader.i16().ok()?;
    let assignment = partitions(&mut reader, topics).ok()?;
    let is_complete = user_data(&mut reader).ok()?.is_empty() || protocol == Some(COOPERATIVE_STICKY);
    is_complete.then_some(assignment)
}

/// Encodes an assignment in the version of the member's subscription.
pub(super) fn encode_assignment(
    assignment: &Assignment,
    protocols: &[Protocol],
    topics: &dyn Topics,
) -> Bytes {
    let version = protocols.first().and_then(|protocol| protocol.metadata.first_chunk::<2>());
    let mut writer = Writer::new(version.map_or(0, |bytes| i16::from_be_bytes(*bytes)).clamp(0, VERSION_MAX));
    let named: Vec<_> = assignment.iter().filter_map(|(id, all)| Some((topics.name_of(*id)?, all))).collect();
    writer.i32(named.len() as i32);
    for (name, partitions) in named {
        writer.string(&name);
        writer.i32(partitions.len() as i32);
        for partition in partitions {
            writer.i32(partition.0);
        }
    }
    writer.i32(NULL_LEN);
    writer.finish()
}

fn user_data(reader: &mut Reader) -> Result<Bytes, RecordError> {
    match reader.bytes(false) {
        Err(RecordError::NegativeLength(NULL_LEN)) => Ok(Bytes::new()),
        other => other,
    }
}

fn partitions(reader: &mut Reader, topics: &dyn Topics) -> Result<Assignment, RecordError> {
    let mut assignment = Assignment::new();
    for _ in 0..reader.array_len(false)? {
        let topic = topics.id_of(&reader.string(false)?);
        for _ in 0..reader.array_len(false)? {
            let partition = PartitionIndex(reader.i32()?);
            if let Some(topic) = topic {
                assignment.entry(topic).or_default().insert(partition);
            }
        }
    }
    Ok(assignment)
}
