//! Applies the commands in the entries of a format 1 metadata log. Norn 0.1 validated each command when applying it, and could
//! reject it then. This module therefore applies them by the same rules.

use norn_protocol::types::{NodeId, TopicId};

use super::Corrupt;
use super::metadata::{Metadata, Topic};
use super::reader::Reader;
use super::snapshot::{configs, registration};
use crate::metadata::ConfigResource;

const VERSION: u16 = 1;

const FORM_CLUSTER: u16 = 1;
const REGISTER_BROKER: u16 = 2;
const SET_FENCED: u16 = 3;
const CREATE_TOPIC: u16 = 4;
const DELETE_TOPIC: u16 = 5;
const CREATE_PARTITIONS: u16 = 6;
const SET_CONFIGS: u16 = 7;
const ALLOCATE_PRODUCER_IDS: u16 = 8;
const ALTER_PARTITION: u16 = 9;
const RESIGN_LEADERSHIP: u16 = 10;

/// The number of requests per broker whose results were stored.
const REQUESTS_KEPT: usize = 1024;

/// Applies the command of the entry with this index.
pub(super) fn apply(metadata: &mut Metadata, index: u64, command: &[u8]) -> Result<(), Corrupt> {
    let reader = &mut Reader(command);
    reader.version(VERSION)?;
    let kind = reader.u16()?;
    if reader.option(|reader| is_new_request(reader, metadata))? == Some(false) {
        return Ok(());
    }
    match kind {
        FORM_CLUSTER => {
            let cluster_id = reader.string()?;
            let _feature_level = reader.u16()?;
            metadata.cluster_id.get_or_insert(cluster_id);
        }
        REGISTER_BROKER => register(reader, metadata, index)?,
        CREATE_TOPIC => create_topic(reader, metadata)?,
        DELETE_TOPIC => metadata.remove_topic(TopicId(reader.uuid()?)),
        CREATE_PARTITIONS => create_partitions(reader, metadata)?,
        SET_CONFIGS => set_configs(reader, metadata)?,
        ALLOCATE_PRODUCER_IDS => {
            // It does no harm to skip the ids of a block that was rejected.
            let _node = reader.i32()?;
            let _epoch = reader.i64()?;
            let count = reader.i32()?;
            metadata.next_producer_id = metadata.next_producer_id.saturating_add(count.max(0).into());
        }
        // These commands concern an incarnation that the migration ends, so only their effect on leader epochs matters.
        SET_FENCED | RESIGN_LEADERSHIP => {
            metadata.elections = metadata.elections.saturating_add(1);
            return Ok(());
        }
        ALTER_PARTITION => return Ok(()),
        _ => return Err(Corrupt("a command has a kind that format 1 did not have")),
    }
    reader.end()
}

/// Reads the id of a request, and notes it. Returns false for a repeated request, or one of an incarnation that has ended.
fn is_new_request(reader: &mut Reader<'_>, metadata: &mut Metadata) -> Result<bool, Corrupt> {
    let node = NodeId(reader.i32()?);
    let epoch = reader.i64()?;
    let counter = reader.u64()?;
    let Some(broker) = metadata.brokers.get_mut(&node).filter(|broker| broker.epoch == epoch) else {
        return Ok(false);
    };
    let is_new = counter >= broker.requests_from && broker.requests.insert(counter);
    if broker.requests.len() > REQUESTS_KEPT {
        broker.requests_from = broker.requests.pop_first().unwrap_or_default().saturating_add(1);
    }
    Ok(is_new)
}

fn register(reader: &mut Reader<'_>, metadata: &mut Metadata, index: u64) -> Result<(), Corrupt> {
    let node = NodeId(reader.i32()?);
    let epoch = i64::try_from(index).map_err(|_| Corrupt("an index is out of bounds"))?;
    let next = registration(reader, epoch)?;
    if metadata.brokers.get(&node).is_none_or(|known| known.incarnation != next.incarnation) {
        metadata.brokers.insert(node, next);
        metadata.elections = metadata.elections.saturating_add(1);
    }
    Ok(())
}

/// Reads the replicas of new partitions. Returns their number; `None` if the assignment was rejected.
fn assignment(reader: &mut Reader<'_>, metadata: &Metadata) -> Result<Option<usize>, Corrupt> {
    let partitions = reader.list(|reader| reader.list(Reader::i32))?;
    let mut replicas = partitions.iter().map(Vec::as_slice);
    let is_valid =
        replicas.all(|nodes| matches!(nodes, [node] if metadata.brokers.contains_key(&NodeId(*node))));
    if !is_valid || partitions.is_empty() {
        return Ok(None);
    }
    Ok(Some(partitions.len()))
}

fn create_topic(reader: &mut Reader<'_>, metadata: &mut Metadata) -> Result<(), Corrupt> {
    let name = reader.string()?;
    let id = TopicId(reader.uuid()?);
    if let (Some(partitions), configs) = (assignment(reader, metadata)?, configs(reader)?) {
        metadata.add_topic(id, Topic { name, leader_epochs: vec![0; partitions] }, configs);
    }
    Ok(())
}

fn create_partitions(reader: &mut Reader<'_>, metadata: &mut Metadata) -> Result<(), Corrupt> {
    let id = TopicId(reader.uuid()?);
    let first = reader.i32()?;
    let added = assignment(reader, metadata)?.unwrap_or(0);
    let topic = metadata.topics.get_mut(&id);
    if let Some(topic) = topic.filter(|topic| usize::try_from(first) == Ok(topic.leader_epochs.len())) {
        topic.leader_epochs.resize(topic.leader_epochs.len() + added, 0);
    }
    Ok(())
}

/// A change of one setting.
struct Change {
    name: String,
    value: Option<String>,
    /// The old value that the change expects. If the setting had another value, the whole command was rejected.
    expected: Option<Option<String>>,
}

fn change(reader: &mut Reader<'_>) -> Result<Change, Corrupt> {
    Ok(Change {
        name: reader.string()?,
        value: reader.option(Reader::string)?,
        expected: reader.option(|reader| reader.option(Reader::string))?,
    })
}

fn set_configs(reader: &mut Reader<'_>, metadata: &mut Metadata) -> Result<(), Corrupt> {
    let resource = match reader.u8()? {
        0 => ConfigResource::Topic(TopicId(reader.uuid()?)),
        1 => ConfigResource::Broker(NodeId(reader.i32()?)),
        2 => ConfigResource::ClusterDefault,
        _ => return Err(Corrupt("a setting has an unknown kind of owner")),
    };
    let changes = reader.list(change)?;
    if matches!(resource, ConfigResource::Topic(id) if !metadata.topics.contains_key(&id)) {
        return Ok(());
    }

    let configs = metadata.configs.entry(resource).or_default();
    let is_current = |change: &Change| {
        change.expected.as_ref().is_none_or(|expected| expected.as_ref() == configs.get(&change.name))
    };
    if changes.iter().all(is_current) {
        for Change { name, value, .. } in changes {
            match value {
                Some(value) => configs.insert(name, value),
                None => configs.remove(&name),
            };
        }
    }
    Ok(())
}
