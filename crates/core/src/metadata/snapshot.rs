//! Snapshots of the state: the records that rebuild it, in chunks of bounded size, each with a format number and a CRC-32C.
//!
//! Each chunk is encoded from the immutable image when it is requested, so a snapshot of any size needs the memory of one
//! chunk. The last record contains the number of all others, so a truncated snapshot is rejected.

use std::sync::Arc;

use bytes::Bytes;
use norn_protocol::types::NodeId;

use super::apply::ApplyError;
use super::config_def::ConfigMap;
use super::mirrors::MirrorRecord;
use super::node_changes::NodeChanges;
use super::record::{Batch, ConfigResource, Record, RecordError, RequestId, put_record, records};
use super::registrations::Registrations;
use super::request_window::RequestWindow;
use super::state::State;
use super::topics::Topic;

/// The chunks of a state, made one by one.
pub struct Chunks {
    records: Box<dyn Iterator<Item = Record> + Send>,
    chunk_bytes: usize,
    count: u64,
    ended: bool,
}

/// A snapshot that cannot be read: the node halts with this text.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(
        "the metadata snapshot cannot be read: checksum {found:08x} does not match, computed {computed:08x}"
    )]
    Checksum { found: u32, computed: u32 },
    #[error("the metadata snapshot cannot be read: {0}")]
    Record(#[from] RecordError),
    #[error("the metadata snapshot cannot be read: {0}")]
    Apply(#[from] ApplyError),
    #[error("the metadata snapshot cannot be read: {0}")]
    Inconsistent(&'static str),
}

impl State {
    /// A snapshot in chunks of about `chunk_bytes`; a longer record makes a longer chunk. Cheap, since it shares the image.
    pub fn snapshot(&self, chunk_bytes: usize) -> Chunks {
        Chunks { records: Box::new(self.records()), chunk_bytes, count: 0, ended: false }
    }

    /// Rebuilds the state from all chunks of a snapshot.
    pub fn restore(chunks: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Result<State, RestoreError> {
        let mut restore = Restore::default();
        for chunk in chunks {
            restore.chunk(chunk.as_ref())?;
        }
        restore.finish()
    }

    /// The records that make this state, in the order in which they apply, without the footer.
    pub fn records(&self) -> impl Iterator<Item = Record> + Send + use<> {
        let state = self.clone();
        // The lists are built lazily, with the first record.
        std::iter::once_with(move || records_of(state)).flatten()
    }
}

impl Iterator for Chunks {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if self.ended {
            return None;
        }
        let mut out = Batch::begin();
        loop {
            let record = self.records.next().unwrap_or(Record::SnapshotFooter { records: self.count });
            self.ended = matches!(record, Record::SnapshotFooter { .. });
            self.count += 1;
            put_record(&record, &mut out);
            if self.ended || out.len() >= self.chunk_bytes {
                break;
            }
        }
        out.extend_from_slice(&crc32c::crc32c(&out).to_be_bytes());
        Some(out.into())
    }
}

fn records_of(state: State) -> impl Iterator<Item = Record> + Send {
    let State { image, requests } = state;
    let header =
        Record::SnapshotHeader { applied: image.applied, last_broker_epoch: image.last_broker_epoch() };
    let cluster = image.cluster_id.clone().map(|cluster_id| Record::Cluster { cluster_id });
    let level = Record::FeatureLevel { level: image.feature_level };
    let producer_ids = Record::ProducerIds {
        node: NodeId::NONE,
        broker_epoch: image.last_broker_epoch(),
        next: image.next_producer_id,
    };
    let brokers: Vec<Record> = image.registrations().cloned().map(Record::RegisterBroker).collect();

    // Omit this record if no node change has ever happened, since the feature level may not support it.
    let node_changes = Some(image.node_changes()).filter(|changes| **changes != NodeChanges::default());
    let node_changes = node_changes.cloned().map(Record::NodeChanges);
    let acls: Vec<_> = image.acls().iter().cloned().collect();
    let acls = acls.into_iter().map(|acl| Record::Acl { acl: (*acl).clone(), is_removed: false });
    let topics: Vec<Arc<Topic>> = image.topics().cloned().collect();
    let of_brokers: Vec<(NodeId, Arc<ConfigMap>)> =
        image.configs.brokers().iter().map(|(node, configs)| (*node, configs.clone())).collect();
    let of_brokers = of_brokers
        .into_iter()
        .flat_map(|(node, configs)| settings(ConfigResource::Broker(node), configs))
        .chain(settings(ConfigResource::ClusterDefault, image.configs.cluster().clone()));
    let quotas = image.quotas.clone().into_entries();
    std::iter::once(header)
        .chain(cluster)
        .chain([level, producer_ids])
        .chain(brokers)
        .chain(node_changes)
        .chain(image.tiers.clone().records())
        .chain(image.reach.clone().records())
        .chain(image.users().records())
        .chain(acls)
        .chain(image.mirrors.records())
        .chain(topics.into_iter().flat_map(records_of_topic))
        .chain(of_brokers)
        .chain(image.configs.group_records())
        .chain(quotas.map(|(entity, rates)| Record::ClientQuota { entity, rates }))
        .chain(requests.into_iter().flat_map(|(node, window)| outcomes(node, window)))
}

fn records_of_topic(topic: Arc<Topic>) -> impl Iterator<Item = Record> + Send {
    let id = topic.id;
    let shared = topic.clone();
    let origin =
        topic.origin().map(|origin| Record::Mirror(MirrorRecord::Topic { id, origin: Some(origin.clone()) }));
    let copied = Some(topic.copied_settings()).filter(|copied| !copied.is_empty());
    let copied = copied.map(|copied| Record::Mirror(MirrorRecord::Settings { id, copied: copied.clone() }));
    let placement = topic
        .wanted_placement()
        .map(|placement| Record::TopicPlacement { id, placement: (**placement).clone() });
    let head = Record::Topic { id, name: topic.name.clone() };
    let partitions = topic.partitions.clone().into_iter().map(move |(index, partition)| Record::Partition {
        topic: id,
        index,
        partition: (*partition).clone(),
    });
    let names: Vec<String> = shared.configs.keys().cloned().collect();
    let configs = names.into_iter().filter_map(move |name| {
        let value = Some(shared.configs.get(&name)?.clone());
        Some(Record::Config { resource: ConfigResource::Topic(id), name, value })
    });
    let tiers = topic.tiers.clone().into_iter().map(move |(index, tier)| Record::Tier {
        topic: id,
        index,
        tier: *tier,
    });
    std::iter::once(head)
        .chain(partitions)
        .chain(placement)
        .chain(tiers)
        .chain(configs)
        .chain(origin)
        .chain(copied)
}

/// The settings in a shared map, one copied at a time.
fn settings(resource: ConfigResource, configs: Arc<ConfigMap>) -> impl Iterator<Item = Record> + Send {
    let names: Vec<String> = configs.keys().cloned().collect();
    names.into_iter().filter_map(move |name| {
        let value = Some(configs.get(&name)?.clone());
        Some(Record::Config { resource, name, value })
    })
}

fn outcomes(node: NodeId, window: RequestWindow) -> impl Iterator<Item = Record> + Send {
    let RequestWindow { epoch, outcomes, lowest_unanswered } = window;
    outcomes.into_iter().map(move |(counter, response)| Record::RequestOutcome {
        request: RequestId { node, broker_epoch: epoch, counter },
        lowest_unanswered,
        response,
    })
}

/// Rebuilds a state from the chunks of a snapshot.
#[derive(Debug, Default)]
pub struct Restore {
    state: State,
    records: u64,
    ended: bool,
}

impl Restore {
    /// Reads the next chunk.
    pub fn chunk(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        if self.ended {
            return Err(RestoreError::Inconsistent("a chunk follows the end"));
        }
        let (body, found) =
            chunk.split_last_chunk().ok_or(RestoreError::Inconsistent("a chunk has no checksum"))?;
        let found = u32::from_be_bytes(*found);
        let computed = crc32c::crc32c(body);
        if found != computed {
            return Err(RestoreError::Checksum { found, computed });
        }
        for record in &records(body)? {
            self.record(record)?;
        }
        Ok(())
    }

    fn record(&mut self, record: &Record) -> Result<(), RestoreError> {
        if self.ended {
            return Err(RestoreError::Inconsistent("a record follows the end"));
        }
        match record {
            Record::SnapshotHeader { applied, last_broker_epoch } if self.records == 0 => {
                self.state.image.applied = *applied;
                self.state.image.registrations = Registrations::after_epoch(*last_broker_epoch);
            }
            Record::SnapshotFooter { records } if *records == self.records => self.ended = true,
            Record::SnapshotHeader { .. } | Record::SnapshotFooter { .. } => {
                return Err(RestoreError::Inconsistent("records are missing"));
            }
            _ if self.records == 0 => return Err(RestoreError::Inconsistent("the header is missing")),
            record => self.state.apply_record(record)?,
        }
        self.records += 1;
        Ok(())
    }

    /// The state, if all chunks were read.
    pub fn finish(self) -> Result<State, RestoreError> {
        if self.ended { Ok(self.state) } else { Err(RestoreError::Inconsistent("the end is missing")) }
    }
}

#[cfg(test)]
mod tests {
    use norn_protocol::topic::TopicName;
    use norn_protocol::types::{BrokerEpoch, PartitionIndex, TopicId};

    use super::super::{Broker, Endpoint, Partition};
    use super::*;

    /// The longest record of a state with short settings.
    const RECORD_BYTES_MAX: usize = 100;

    fn state(topics: u128, partitions: i32, value_bytes: usize) -> State {
        let node = NodeId(1);
        let broker = Broker {
            node,
            epoch: BrokerEpoch(1),
            endpoints: [("PLAINTEXT".to_owned(), Endpoint { host: "h".to_owned(), port: 9092 })].into(),
            ..Broker::default()
        };
        let value = Some("7".repeat(value_bytes));
        let config =
            |resource| Record::Config { resource, name: "retention.ms".to_owned(), value: value.clone() };
        let mut records =
            vec![Record::Cluster { cluster_id: "c".to_owned() }, Record::RegisterBroker(broker)];
        for n in 0..topics {
            let id = TopicId(uuid::Uuid::from_u128(n + 1));
            records.push(Record::Topic { id, name: TopicName::from(format!("t{n}").as_str()) });
            records.extend((0..partitions).map(|index| Record::Partition {
                topic: id,
                index: PartitionIndex(index),
                partition: Partition::create(vec![node], |_| true),
            }));
            records.push(config(ConfigResource::Topic(id)));
        }
        records.extend([ConfigResource::Broker(node), ConfigResource::ClusterDefault].map(config));
        for counter in 0..5 {
            let request = RequestId { node, broker_epoch: BrokerEpoch(1), counter };
            let response = Bytes::from_static(b"outcome");
            records.push(Record::RequestOutcome { request, lowest_unanswered: 0, response });
        }

        let mut state = State::new();
        state.apply(1, &Batch { records }).unwrap();
        state
    }

    #[test]
    fn chunks_of_any_size_hold_the_state_and_are_no_longer_than_one_record_makes_them() {
        let state = state(7, 1_300, 40);
        let whole = state.snapshot(usize::MAX).next().unwrap().len();
        assert_eq!(state.snapshot(usize::MAX).count(), 1);
        for chunk_bytes in [1, 100, 5_000, 1 << 20] {
            let chunks: Vec<Bytes> = state.snapshot(chunk_bytes).collect();
            assert!(chunks.len() >= whole / (chunk_bytes + RECORD_BYTES_MAX), "{}", chunks.len());
            let longest = chunks.iter().map(Bytes::len).max().unwrap();
            assert!(longest < chunk_bytes.saturating_add(RECORD_BYTES_MAX), "{longest}");
            assert_eq!(State::restore(chunks).unwrap(), state);
        }
    }

    #[test]
    fn a_snapshot_is_of_the_moment_at_which_it_was_taken() {
        let mut state = state(3, 5, 10);
        let before = state.clone();
        let chunks = state.snapshot(64);
        let id = TopicId(uuid::Uuid::from_u128(1));
        state.apply(2, &Batch { records: vec![Record::RemoveTopic { id }] }).unwrap();
        assert_eq!(State::restore(chunks).unwrap(), before);
    }

    #[test]
    fn a_snapshot_that_lacks_a_chunk_or_has_one_too_many_is_rejected() {
        let state = state(3, 5, 10);
        let chunks: Vec<Bytes> = state.snapshot(64).collect();
        for missing in 0..chunks.len() {
            let mut some = chunks.clone();
            some.remove(missing);
            assert!(State::restore(some).is_err(), "without chunk {missing}");
        }
        for doubled in 0..chunks.len() {
            let mut more = chunks.clone();
            more.insert(doubled, chunks[doubled].clone());
            assert!(State::restore(more).is_err(), "with chunk {doubled} twice");
        }
        assert!(State::restore([[0, 3, 0, 0, 0, 0]]).is_err());
        assert!(State::restore(Vec::<Bytes>::new()).is_err());
    }

    #[test]
    fn any_flipped_bit_and_any_missing_end_is_noticed() {
        let whole = state(2, 2, 3).snapshot(usize::MAX).next().unwrap();
        for bit in 0..whole.len() * 8 {
            let mut corrupted = whole.to_vec();
            corrupted[bit / 8] ^= 1 << (bit % 8);
            let restored = State::restore([corrupted]);
            assert!(matches!(restored, Err(RestoreError::Checksum { .. })), "bit {bit}: {restored:?}");
        }
        for end in 0..whole.len() {
            assert!(State::restore([&whole[..end]]).is_err(), "{end} bytes");
        }
    }

    #[test]
    fn a_snapshot_of_the_format_that_held_commands_says_what_to_do() {
        let mut chunk = vec![0, 1, 7, 7];
        chunk.extend_from_slice(&crc32c::crc32c(&chunk).to_be_bytes());
        let error = State::restore([chunk]).unwrap_err();
        assert_eq!(error, RestoreError::Record(RecordError::EarlierFormat { found: 1 }));
        assert!(error.to_string().contains("single node, which migrates"), "{error}");
    }
}
