//! The clients of one topic at the source: producers, groups and an administrator, which take turns.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use norn_clients::check::{Acl, Operation, Resource, WILDCARD};
use norn_clients::workload::TopicPlan;
use norn_clients::workload::mirrored::{Commit, Producer, TopicClient};
use norn_clients::workload::tools::Tools;
use norn_env::clock::{self, Instant};
use norn_env::sim::Stream;
use norn_protocol::types::LeaderEpoch;

use super::{MOVED_GROUP, POLL_INTERVAL, Pair, SHARE_GROUP, SOURCE_CLIENT, STAYING_GROUP, has_come, results};
use crate::world::addresses;

const PARTITIONS_MAX: i32 = 3;
/// The settings that change, with their values. None rejects or deletes a record.
pub(super) const CHANGING: [(&str, [&str; 2]); 3] = [
    ("retention.ms", ["-1", "72000000"]),
    ("max.message.bytes", ["20000", "30000"]),
    ("message.timestamp.type", ["CreateTime", "LogAppendTime"]),
];

/// The shortest pause after which a planned promotion takes the source's clients for stopped. Norn cannot know that they will
/// continue, so the manual tells the operator to stop them first.
const PAUSE_MIN: Duration = Duration::from_secs(2);

/// A batch that the source has acknowledged.
pub(super) struct AckedBatch {
    pub partition: i32,
    pub offset: i64,
    sent: Instant,
    /// Whether a planned promotion may have read the source for the last time between the previous batch and this one.
    pub follows_pause: bool,
}

/// The state of the writer's commits and operations.
#[derive(Default)]
pub(super) struct Written {
    pub batches: Vec<AckedBatch>,
    /// The last acknowledged offset of the staying group in each partition.
    pub acked: BTreeMap<i32, i64>,
    /// The commits that were not acknowledged, which may take effect at any time, and those that may follow the promotion.
    pub uncertain: BTreeSet<(i32, i64)>,
    /// The start offsets of the share group. `None` once a change is uncertain in the same way.
    pub starts: BTreeMap<i32, Option<i64>>,
    pub has_ended: bool,
}

struct Writer {
    pair: Pair,
    rng: Stream,
    client: TopicClient,
    tools: Tools,
    producers: Vec<Producer>,
}

/// Writes until the faults end, or until the time of a planned promotion. A forced promotion happens while it is still writing.
pub(super) async fn run(pair: Pair) {
    let rng = pair.rng("writer");
    let brokers = addresses(pair.shared.source.hosts.iter());
    let ids =
        (0..2 * usize::from(pair.spec.has_transactions)).map(|number| format!("{}-{number}", pair.name()));
    let mut writer = Writer {
        producers: ids.chain([String::new()]).map(|id| Producer::new(&id)).collect(),
        client: TopicClient::new(&pair.spec.plan, SOURCE_CLIENT, &brokers, rng.clone()),
        tools: Tools::new(rng.u64(), "source-admin", brokers),
        pair: pair.clone(),
        rng: rng.clone(),
    };
    pair.shared.wait_until(pair.spec.create_ms).await;
    while pair.original().is_none() {
        writer.tools.create_or_grow(&pair.spec.plan, pair.shared.spec.replication_factor).await;
        clock::sleep(POLL_INTERVAL).await;
    }
    while pair.shared.has_faults() && (pair.spec.is_forced || !pair.spec.promote_ms.is_some_and(has_come)) {
        match rng.below(20) {
            0 => writer.administer().await,
            1..=3 => writer.commit().await,
            4 | 5 if pair.shared.spec.acts.has_share_group => writer.move_share_start().await,
            _ => writer.produce().await,
        };
        clock::sleep(Duration::from_millis(rng.below(pair.spec.think_ms + 1))).await;
    }

    // The other transactions time out.
    for producer in
        writer.producers.iter_mut().filter(|producer| producer.is_in_transaction() && rng.chance(0.7))
    {
        let commits = true;
        writer.client.end_transaction(producer, commits).await;
    }

    // No record follows the last changes.
    clock::sleep(POLL_INTERVAL).await;
    writer.administer().await;
    // Only a log that stays empty shows whether the copy's start can reach its end.
    if rng.chance(0.25)
        && may_trim(&pair)
        && let Some(partition) = writer.some_partition()
    {
        let kept = 0;
        writer.client.trim(partition, kept).await;
    }
    writer.commit().await;
    pair.written.lock().has_ended = true;
}

/// After an unclean election, a trim would delete the records that show a missed divergence. Faults and retention still trim then.
fn may_trim(pair: &Pair) -> bool {
    pair.original().is_none_or(|original| {
        original.partitions().all(|(_, partition)| partition.last_unclean_epoch == LeaderEpoch::NONE)
    })
}

impl Writer {
    fn some_partition(&self) -> Option<i32> {
        Some(self.rng.below(self.pair.original()?.partition_count() as u64) as i32)
    }

    /// Whether a planned promotion was requested, and no batch has been acknowledged that would hold it back until now.
    fn has_paused(&self) -> bool {
        let is_requested = self.pair.shared.results.lock().planned.contains(self.pair.name());
        let last_sent = self.pair.written.lock().batches.last().map(|batch| batch.sent);
        is_requested && last_sent.is_none_or(|sent| sent + PAUSE_MIN <= clock::now())
    }

    /// Whether a planned promotion may miss a change that is acknowledged now.
    fn may_be_late(&self) -> bool {
        self.has_paused() || self.pair.written.lock().batches.iter().any(|batch| batch.follows_pause)
    }

    async fn produce(&mut self) -> Option<()> {
        let sent = clock::now();
        let partition = self.some_partition()?;
        let at = self.rng.below(self.producers.len() as u64) as usize;
        let (offset, _) = self.client.produce(&mut self.producers[at], partition).await?;
        self.pair.shared.results.lock().acknowledge(self.pair.name(), partition, offset);
        let follows_pause = self.has_paused();
        self.pair.written.lock().batches.push(AckedBatch { partition, offset, sent, follows_pause });

        let producer = &mut self.producers[at];
        if producer.is_in_transaction() && self.rng.chance(0.5) {
            self.client.end_transaction(producer, self.rng.chance(0.65)).await?;
        }
        Some(())
    }

    /// Commits the end of a partition, rewinds, or commits beyond the end, as Kafka allows.
    async fn commit(&mut self) -> Option<()> {
        let partition = self.some_partition()?;
        let group = *self.rng.pick(&[STAYING_GROUP, STAYING_GROUP, MOVED_GROUP]);
        let offset = (self.client.end(partition).await? + self.rng.pick(&[0_i64, 0, 0, -3, -20, 10])).max(0);
        let metadata = results::begin_commit(&self.pair.shared, group, offset);
        let commit = Commit { offset, leader_epoch: 1_000, metadata };
        let acked = self.client.commit(group, partition, commit).await;
        match (group, acked) {
            (STAYING_GROUP, Some(())) if !self.may_be_late() => {
                self.pair.written.lock().acked.insert(partition, offset);
            }
            (STAYING_GROUP, _) => {
                self.pair.written.lock().uncertain.insert((partition, offset));
            }
            _ => {}
        }
        acked
    }

    async fn move_share_start(&mut self) -> Option<()> {
        let partition = self.some_partition()?;
        let offset = (self.client.end(partition).await? - self.rng.pick(&[0_i64, 3, 20])).max(0);
        let acked = self.client.set_share_start(SHARE_GROUP, partition, offset).await;
        let is_in_time = acked.is_some() && !self.may_be_late();

        let mut written = self.pair.written.lock();
        let is_certain = is_in_time && written.starts.get(&partition).is_none_or(Option::is_some);
        written.starts.insert(partition, is_certain.then_some(offset));
        acked
    }

    async fn administer(&mut self) -> Option<()> {
        let partition = self.some_partition()?;
        let Self { pair, rng, client, tools, .. } = self;
        match rng.below(if pair.shared.has_acls { 10 } else { 5 }) {
            0 | 1 if !may_trim(pair) => {}
            0 | 1 => client.trim(partition, *rng.pick(&[0, 4, 15, 40])).await?,
            2 => {
                let partitions = PARTITIONS_MAX.min(pair.original()?.partition_count() + 1);
                let grown = TopicPlan { partitions, ..pair.spec.plan.clone() };
                tools.create_or_grow(&grown, pair.shared.spec.replication_factor).await;
            }
            3 | 4 => {
                let (name, values) = *rng.pick(&CHANGING);
                tools.configure(pair.name(), name, Some(*rng.pick(&values))).await;
            }
            _ => {
                let acl = Acl {
                    resource: Resource::Topic,
                    name: pair.name().to_owned(),
                    is_prefix: false,
                    principal: "User:of-the-source".to_owned(),
                    host: WILDCARD.to_owned(),
                    operation: Operation::Read,
                    allows: rng.chance(0.5),
                };
                client.set_acl(&acl, rng.chance(0.6)).await?;
            }
        }
        Some(())
    }
}
