//! Ends transactions that no coordinator will end.
//!
//! Verification prevents hanging transactions, but an unclean election or `flush.mode=async` can still lose a marker. So a leader
//! asks the coordinators about each transaction that stays open beyond the maximum timeout, and immediately about those whose
//! producers it is blocking ([`norn_core::producer::Suspects`]). Batches carry no transactional id, so it asks all coordinators.

use std::{collections::BTreeMap, sync::Arc};

use norn_core::producer::{Cause, Ending, Fate, Suspect, Suspicion};
use norn_env::{
    clock::{self, Duration, Instant},
    select, task,
    watched_task::WatchedTask,
};
use norn_node::{controller::Controller, metrics::Metrics};
use norn_partition::partition::{LeaderQuestion, Partition, PartitionTable};
use norn_protocol::{
    ErrorCode,
    batch::EndMarker,
    types::{LeaderEpoch, Offset, PartitionId, PartitionIndex, ProducerEpoch},
};
use tokio::sync::{Notify, watch};
use tracing::{debug, error, warn};

use super::search;
use crate::{coordinator::Coordinators, groups::OFFSETS_TOPIC};

/// Bounds of the time between two scans of the partitions.
const SCAN_INTERVAL_MIN: Duration = Duration::from_millis(200);
const SCAN_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// The timeout for all coordinator queries and aborts of one partition.
const PARTITION_TIMEOUT: Duration = Duration::from_secs(10);
/// A transaction is late once it has been open this much longer than `transaction.max.timeout.ms`, as in Kafka.
const LATE_AFTER: Duration = Duration::from_secs(300);

/// Ends a transaction in a partition of this broker, without the transaction's coordinator.
pub async fn end_locally(
    partition: &Partition,
    groups: &Coordinators,
    ending: Ending,
    deadline: Instant,
) -> Result<(), ErrorCode> {
    if &**partition.topic() == OFFSETS_TOPIC {
        // Go through the group coordinator, which must know every record of its log.
        groups.end_transaction(PartitionIndex(partition.index()), ending, deadline).await
    } else {
        partition.end_transaction(ending, deadline).await
    }
}

/// The oldest open transaction of a partition, when a scan first found it.
#[derive(Clone, Copy)]
struct ObservedTransaction {
    first: Offset,
    at: Instant,
    /// The open transactions that begin below this offset are at least as old.
    log_end: Offset,
    is_reported: bool,
}

/// The task that watches the open transactions of this broker's partitions. It ends when its handle is dropped.
pub struct HangingTransactions {
    pub controller: Controller,
    pub partitions: watch::Receiver<Arc<PartitionTable>>,
    pub groups: Arc<Coordinators>,
    pub metrics: Arc<Metrics>,
    /// `transaction.max.timeout.ms`.
    pub max_timeout: Duration,
    /// Notified when a leader starts blocking a producer because of a suspect transaction.
    pub suspected: Arc<Notify>,
}

impl HangingTransactions {
    pub async fn run(self) {
        let interval = (self.max_timeout / 4).clamp(SCAN_INTERVAL_MIN, SCAN_INTERVAL_MAX);
        let mut observations = BTreeMap::new();
        let mut pause = interval;
        let watched_task = WatchedTask::new("scans for hanging transactions");
        loop {
            watched_task.due_in(pause);
            select! {
                () = self.suspected.notified() => {}
                () = task::idle(|| "the next scan of open transactions".into(), clock::idle_for(pause)) => {}
            }
            let mut overdue = self.scan(&mut observations);
            let has_suspects = overdue.iter().any(|(partition, _)| partition.view().has_suspects);
            pause = if has_suspects { SCAN_INTERVAL_MIN } else { interval };

            // Rotate the order randomly, so that a slow partition does not always delay the same others.
            if overdue.len() > 1 {
                let first = norn_env::rand::below(overdue.len() as u64) as usize;
                overdue.rotate_left(first);
            }
            for (partition, below) in overdue {
                if let Err(error) = self.resolve_all(&partition, below).await {
                    debug!(topic = %partition.topic(), partition = partition.index(), "cannot check old transactions: {error}");
                    if error == ErrorCode::CoordinatorNotAvailable {
                        break;
                    }
                }
            }
        }
    }

    /// Updates the observations and gauges. Returns the partitions that this broker leads and that have suspect transactions, each
    /// with the offset below which overdue transactions begin. Followers keep observations too, so that a leader change does not
    /// restart the wait.
    fn scan(
        &self,
        observations: &mut BTreeMap<PartitionId, ObservedTransaction>,
    ) -> Vec<(Arc<Partition>, Offset)> {
        let table = self.partitions.borrow().clone();
        let now = clock::now();
        let earlier = std::mem::take(observations);
        let mut overdue = vec![];
        let mut late = 0;
        let mut lag_max = 0;
        let mut aborted = 0;
        let mut producer_ids = 0;
        for partition in table.iter() {
            let view = partition.view();
            let key = partition.id();
            aborted += view.aborted.len() as i64;
            producer_ids += view.producer_count as i64;
            let Some(first) = view.oldest_open else { continue };
            let known = earlier.get(&key).copied().filter(|known| known.first == first);
            let mut observed = known.unwrap_or(ObservedTransaction {
                first,
                at: now,
                log_end: view.log_end,
                is_reported: false,
            });
            if view.unavailable.is_none() {
                lag_max = lag_max.max(view.high_watermark.0 - view.last_stable.0);
                let age = now - observed.at;
                if age >= self.max_timeout {
                    overdue.push((partition.clone(), observed.log_end));
                } else if view.has_suspects {
                    overdue.push((partition.clone(), Offset::ZERO));
                }

                let is_late = age >= self.max_timeout + LATE_AFTER;
                late += i64::from(is_late);
                if is_late && !observed.is_reported {
                    observed.is_reported = true;
                    warn!(
                        topic = %partition.topic(), partition = partition.index(), %first,
                        "a transaction is open for longer than transaction.max.timeout.ms, and read_committed consumers wait for it: \
                         check that this partition and all of __transaction_state have a leader and enough replicas in sync"
                    );
                }
            }
            observations.insert(key, observed);
        }

        let gauges = &self.metrics.transactions;
        gauges.late_partitions.set(late);
        gauges.last_stable_lag_max.set(lag_max);
        gauges.aborted.set(aborted);
        gauges.producer_ids.set(producer_ids);
        overdue
    }

    /// Asks the coordinators about the partition's suspects, and about the open transactions that begin below `overdue_below`.
    async fn resolve_all(&self, partition: &Partition, overdue_below: Offset) -> Result<(), ErrorCode> {
        let deadline = clock::now() + PARTITION_TIMEOUT;
        let epoch = partition.view().epoch;
        let question = |reply| LeaderQuestion::Suspects { overdue_below, reply };
        let mut resolved = Ok(());
        for suspect in partition.ask_leader(epoch, question, deadline).await? {
            // Continue after an error, because the next producer's coordinator may be available.
            let outcome = self.resolve(partition, epoch, suspect, deadline).await;
            if resolved.is_ok() {
                resolved = outcome;
            }
            if clock::now() >= deadline {
                break;
            }
        }
        resolved
    }

    /// Asks the coordinators; see [`search::coordinator_state`].
    async fn fate(
        &self,
        partition: &Partition,
        suspect: Suspect,
        abort_epoch: Option<ProducerEpoch>,
        deadline: Instant,
    ) -> Result<Fate, ErrorCode> {
        let topic = partition.topic().clone();
        let index = PartitionIndex(partition.index());
        let requested = search::coordinator_state(
            &self.controller,
            suspect.producer_id,
            topic,
            index,
            abort_epoch,
            deadline,
        );
        Ok(suspect.fate(&requested.await.map_err(|_| ErrorCode::CoordinatorNotAvailable)?))
    }

    async fn resolve(
        &self,
        partition: &Partition,
        epoch: LeaderEpoch,
        suspect: Suspect,
        deadline: Instant,
    ) -> Result<(), ErrorCode> {
        let Suspect { producer_id, producer_epoch, open, .. } = suspect;
        let topic = partition.topic();
        let index = partition.index();
        let is_commit = match self.fate(partition, suspect, None, deadline).await? {
            Fate::Open if suspect.suspicion == Suspicion::Overdue => return Ok(()),
            Fate::Open => {
                let question = |reply| LeaderQuestion::Clear { suspect, reply };
                return partition.ask_leader(epoch, question, deadline).await;
            }
            Fate::Doubtful => match self.fate(partition, suspect, Some(producer_epoch), deadline).await? {
                // Abort: the commit is already decided, and its marker would make the doubtful records visible.
                Fate::Doubtful => false,
                // The coordinator's marker is on its way. If it is late, the next scan asks again.
                _ => return Ok(()),
            },
            Fate::Committed => true,
            Fate::Aborted => false,
        };

        // The partition fills in the coordinator epoch of the producer's last marker.
        let marker =
            EndMarker { producer_id, producer_epoch, is_commit, coordinator_epoch: LeaderEpoch::NONE };
        let ending = Ending { marker, cause: Cause::Hanging { last: open.last } };
        match end_locally(partition, &self.groups, ending, deadline).await {
            Ok(()) => {}
            // The transaction's marker, or another batch, has arrived since the coordinators were queried.
            Err(ErrorCode::InvalidTxnState) => return Ok(()),
            Err(error) => return Err(error),
        }

        let producer_id = producer_id.0;
        let first = open.first.0;
        if is_commit {
            warn!(
                %topic, partition = index, producer_id, first,
                "committed a hanging transaction, as its coordinator had decided. Its marker was lost, by an unclean election or with \
                 flush.mode=async, and so may be its last records"
            );
            return Ok(());
        }
        self.metrics.transactions.hanging_aborted.inc();
        error!(
            code = "hanging-transaction-aborted",
            %topic, partition = index, producer_id, first,
            "aborted a hanging transaction, which no coordinator knows as open. Its marker may have been \
             lost, by an unclean election or with flush.mode=async; other partitions may have committed \
             it"
        );
        Ok(())
    }
}
