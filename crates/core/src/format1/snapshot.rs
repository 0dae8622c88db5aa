//! The state in a snapshot of the metadata log: the image, then the outcomes of each broker's recent requests.

use norn_protocol::types::{NodeId, TopicId};

use super::Corrupt;
use super::metadata::{Metadata, Registration, Topic};
use super::reader::Reader;
use crate::metadata::{ConfigMap, ConfigResource};

const VERSION: u16 = 1;

pub(super) fn restore(bytes: &[u8]) -> Result<Metadata, Corrupt> {
    let mut reader = Reader::sealed(bytes, VERSION)?;
    let mut metadata = Metadata::default();
    let _applied = reader.u64()?;
    metadata.cluster_id = reader.option(Reader::string)?;
    let _feature_level = reader.u16()?;
    metadata.brokers = reader.list(broker)?.into_iter().collect();
    for (id, topic, configs) in reader.list(topic)? {
        if !metadata.add_topic(id, topic, configs) {
            return Err(Corrupt("two topics have the same name or id"));
        }
    }
    let broker_configs = reader.list(|reader| {
        let node = NodeId(reader.i32()?);
        Ok((node, configs(reader)?))
    })?;
    for (node, configs) in broker_configs {
        metadata.configs.insert(ConfigResource::Broker(node), configs);
    }
    metadata.configs.insert(ConfigResource::ClusterDefault, configs(&mut reader)?);
    metadata.next_producer_id = reader.i64()?;
    if metadata.next_producer_id < 0 {
        return Err(Corrupt("the next producer id is negative"));
    }
    reader.list(|reader| requests(reader, &mut metadata))?;
    reader.end()?;
    Ok(metadata)
}

pub(super) fn configs(reader: &mut Reader<'_>) -> Result<ConfigMap, Corrupt> {
    let entries = reader.list(|reader| {
        let name = reader.string()?;
        let value = reader.string()?;
        Ok((name, value))
    })?;
    Ok(entries.into_iter().collect())
}

/// The fields of a registration from its incarnation to its rack.
pub(super) fn registration(reader: &mut Reader<'_>, epoch: i64) -> Result<Registration, Corrupt> {
    let incarnation = reader.uuid()?;
    let directories = reader.list(Reader::uuid)?;
    let _host = reader.string()?;
    let _port = reader.u16()?;
    let _rack = reader.option(Reader::string)?;
    Ok(Registration { epoch, incarnation, directories, ..Registration::default() })
}

fn broker(reader: &mut Reader<'_>) -> Result<(NodeId, Registration), Corrupt> {
    let _key = reader.i32()?;
    let node = reader.i32()?;
    let epoch = reader.i64()?;
    let registration = registration(reader, epoch)?;
    let _fenced = reader.bool()?;
    Ok((NodeId(node), registration))
}

fn topic(reader: &mut Reader<'_>) -> Result<(TopicId, Topic, ConfigMap), Corrupt> {
    let _key = reader.uuid()?;
    let name = reader.string()?;
    let id = reader.uuid()?;
    let leader_epochs = reader.list(leader_epoch)?;
    Ok((TopicId(id), Topic { name, leader_epochs }, configs(reader)?))
}

/// Reads a partition. Its only replica is the node itself.
fn leader_epoch(reader: &mut Reader<'_>) -> Result<i32, Corrupt> {
    let _replicas = reader.list(Reader::i32)?;
    let _isr = reader.list(Reader::i32)?;
    let _leader = reader.option(Reader::i32)?;
    let leader_epoch = reader.i32()?;
    let _partition_epoch = reader.i32()?;
    Ok(leader_epoch)
}

/// Reads the requests of one broker into its registration.
fn requests(reader: &mut Reader<'_>, metadata: &mut Metadata) -> Result<(), Corrupt> {
    let node = NodeId(reader.i32()?);
    let _epoch = reader.i64()?;
    let counters = reader.list(answered_request)?;
    let from = reader.u64()?;
    let broker = metadata.brokers.get_mut(&node).ok_or(Corrupt("a request has no sender"))?;
    broker.requests = counters.into_iter().collect();
    broker.requests_from = from;
    Ok(())
}

/// Reads the counter of a request, and skips its outcome.
fn answered_request(reader: &mut Reader<'_>) -> Result<u64, Corrupt> {
    let counter = reader.u64()?;
    // Each variant of an effect (true) or a rejection (false) has either texts or numbers.
    let (texts, bytes) = match (reader.bool()?, reader.u8()?) {
        (true, 0) | (false, 8 | 11 | 13) => (0, 0),
        (true, 1) | (false, 2 | 7) => (1, 0),
        (false, 3) => (2, 0),
        (false, 0 | 5 | 6 | 9 | 10 | 12) => (0, 4),
        (true, 2 | 4) | (false, 14) => (0, 8),
        (true, 3) | (false, 1) => (0, 12),
        (false, 4) => (0, 16),
        _ => return Err(Corrupt("a request has an unknown outcome")),
    };
    for _ in 0..texts {
        reader.string()?;
    }
    reader.bytes(bytes)?;
    Ok(counter)
}
