//! The clients of one topic at the mirror. They try to write all the time, and succeed once the topic is promoted.
//!
//! - `mirror-equal`: a consumer gets the source's records, and the copy starts no later than its source.
//! - `mirror-offsets`: a copied offset lies neither beyond the source's nor beyond the log, and has no leader epoch.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use norn_clients::check::{Content, Seen};
use norn_clients::client::decode_batches;
use norn_clients::workload::mirrored::{Commit, Producer, TopicClient};
use norn_core::metadata::Topic;
use norn_env::clock;
use norn_env::sim::Stream;
use norn_protocol::types::{PartitionId, PartitionIndex, TopicId};

use super::{EQUAL, MOVED_CLIENT, MOVED_GROUP, OFFSETS, Pair, STAYING_GROUP, results};
use crate::world::addresses;

/// The metadata of a commit at the mirror.
pub(super) const COMMITTED_HERE: &str = "here";

/// All that a partition has.
pub(super) struct Contents {
    pub offsets: Range<i64>,
    pub records: BTreeMap<i64, Seen>,
}

pub(super) struct Reader {
    pair: Pair,
    rng: Stream,
    pub client: TopicClient,
    producer: Producer,
    positions: BTreeMap<i32, i64>,
    /// The partition, the offset and the first record of each acknowledged batch.
    pub acked: Vec<(i32, i64, Content)>,
    /// The partitions in which the moved group has committed here.
    pub moved: BTreeSet<i32>,
}

impl Reader {
    pub fn new(pair: Pair) -> Self {
        let rng = pair.rng("reader");
        let brokers = addresses(pair.shared.mirror.hosts.iter());
        let client = TopicClient::new(&pair.spec.plan, MOVED_CLIENT, &brokers, rng.clone());
        let (positions, acked, moved) = Default::default();
        Self { pair, rng, client, producer: Producer::new(""), positions, acked, moved }
    }

    pub async fn work_during_faults(&mut self) {
        while self.pair.shared.has_faults() {
            clock::sleep(Duration::from_millis(self.rng.range(1..3 * self.pair.spec.think_ms))).await;
            let Some(copy) = self.pair.copy() else { continue };
            let partition = self.rng.below(copy.partition_count() as u64) as i32;
            match self.rng.below(if self.pair.is_promoted() { 20 } else { 12 }) {
                0..=5 => self.read_on(partition).await,
                6..=8 => self.committed(STAYING_GROUP).await.map(drop),
                9 => self.commit(partition).await,
                _ => self.produce(partition).await,
            };
        }
    }

    pub async fn produce(&mut self, partition: i32) -> Option<()> {
        let (offset, first) = self.client.produce(&mut self.producer, partition).await?;
        self.acked.push((partition, offset, first));
        Some(())
    }

    /// Commits only once in each partition, so that no later commit hides a mirrored offset that replaced this one.
    async fn commit(&mut self, partition: i32) -> Option<()> {
        if !self.moved.contains(&partition) {
            let offset = self.positions.get(&partition).copied().unwrap_or_default();
            let commit = Commit { offset, leader_epoch: -1, metadata: COMMITTED_HERE.to_owned() };
            self.pair.shared.causes.lock().committed_here.insert(self.pair.name().to_owned());
            self.client.commit(MOVED_GROUP, partition, commit).await?;
            self.moved.insert(partition);
        }
        Some(())
    }

    pub async fn committed(&mut self, group: &str) -> Option<BTreeMap<i32, Commit>> {
        let commits = self.client.committed(group).await?;
        for (partition, commit) in commits.iter().filter(|(_, commit)| commit.metadata != COMMITTED_HERE) {
            if let Some(flaw) = self.flaw_of_copy(*partition, commit) {
                self.pair.fail(OFFSETS, format!("{group} has {commit:?} in partition {partition}, {flaw}"));
            }
        }
        Some(commits)
    }

    fn flaw_of_copy(&self, partition: i32, commit: &Commit) -> Option<String> {
        let Some((at_source, number)) = results::parse(&commit.metadata) else {
            return Some("which no client committed".to_owned());
        };
        let key = (self.pair.name().to_owned(), partition);
        let end = self.pair.shared.history.lock().high_watermarks.get(&key).copied().unwrap_or_default();
        if commit.offset > end.min(at_source) || commit.leader_epoch >= 0 {
            return Some(format!(
                "but the copied offset must have no leader epoch, and exceed neither the source's offset \
                 nor the high watermark {end}"
            ));
        }
        let result = results::missing(&self.pair, number)?;
        Some(format!("but that offset was committed after the client produced {result}"))
    }

    /// After a failure the consumer begins at the log start again.
    async fn read_on(&mut self, partition: i32) -> Option<()> {
        let position = match self.positions.remove(&partition) {
            Some(position) => position,
            None => self.client.start(partition).await?,
        };
        let (.., next) = self.read(partition, position).await?;
        self.positions.insert(partition, next);
        Some(())
    }

    /// Returns the id of the topic, the partition with the records of one response, and the next position.
    async fn read(&mut self, partition: i32, position: i64) -> Option<(TopicId, Contents, i64)> {
        let (topic_id, fetched) = self.client.fetch(partition, position).await?;
        let id = PartitionId::new(TopicId(topic_id), PartitionIndex(partition));
        let pair = &self.pair;
        let mut decoded = decode_batches(&fetched.records, position);
        // A broker does not verify again what it has just written, so the consumer's check of the CRC finds a flipped bit.
        decoded.bad.take_if(|(offset, _)| {
            pair.shared.mirror.fault_log.lock().corrupted_at(pair.name(), partition, *offset).next().is_some()
        });
        let has_retention = pair.is_promoted() && pair.spec.plan.configs.contains_key("retention.bytes");
        let may_start_later = has_retention || pair.shared.mirror.is_corrupt(pair.name());

        pair.shared
            .mirror
            .fault_log
            .lock()
            .mirrored_starts
            .insert((pair.name().to_owned(), partition), fetched.log_start);
        let history = pair.shared.history.lock();
        if let Err(detail) = history.check(id, position, &decoded) {
            pair.fail(EQUAL, format!("a consumer of partition {partition} finds that {detail}"));
        }
        let start = fetched.log_start;
        let deleted = history.original_of(id).map_or(0, |original| original.deleted_below);
        if start > deleted && !may_start_later {
            pair.fail(
                EQUAL,
                format!(
                    "partition {partition} starts at offset {start}, but its source starts at {deleted} \
                     or earlier"
                ),
            );
        }
        let records = decoded.records.into_iter().map(|record| (record.offset, record)).collect();
        Some((
            id.topic,
            Contents { offsets: start..fetched.high_watermark, records },
            decoded.next.unwrap_or(position),
        ))
    }

    /// Reads each partition from its start to its high watermark.
    pub async fn read_all(&mut self, copy: &Topic) -> Result<Vec<Contents>, String> {
        let mut all = vec![];
        for partition in 0..copy.partition_count() {
            let mut position = self
                .client
                .start(partition)
                .await
                .ok_or(format!("partition {partition} returns no log start offset"))?;
            let mut records = BTreeMap::new();
            let offsets = loop {
                let stuck = format!("partition {partition} cannot be read at offset {position}");
                let read = self.read(partition, position).await.filter(|(id, ..)| *id == copy.id);
                let (_, mut part, next) = read.ok_or(stuck.clone())?;
                records.append(&mut part.records);
                if next >= part.offsets.end {
                    break part.offsets;
                }
                position = Some(next).filter(|next| *next > position).ok_or(stuck)?;
            };
            all.push(Contents { offsets, records });
        }
        Ok(all)
    }
}
