//! Tracks the offsets of a consumer: where it reads next, where it stops, and what it may commit. An offset is committed only after
//! the records before it are written to the output.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::fetch_response::PartitionData;
use norn_env::clock::{self, Duration, Instant};
use norn_env::task::Shutdown;
use norn_protocol::ErrorCode;
use norn_protocol::batch::{Batch, CLIENT_BUFFER_MAX, RecordError, Records};

use super::batches::Batches;
use super::fetcher::Fetcher;
use super::printer::Printer;
use crate::client::offsets::{self, Isolation, Located, Offsets};
use crate::client::{ClientError, Committer, Partition, retrying};
use crate::failed::Failed;
use crate::output::warn;
use crate::position::Position;

const COMMIT_INTERVAL: Duration = Duration::from_secs(1);

/// The range of records to print.
#[derive(Clone, Copy)]
pub struct Range {
    pub from: Position,
    pub until: Option<Position>,
    pub exit_at_end: bool,
}

impl Range {
    pub fn is_limited(self) -> bool {
        self.until.is_some() || self.exit_at_end
    }
}

/// Why reading has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Ended {
    /// A limit is reached, the output is closed, or a signal has arrived.
    Done,
    /// The group rebalances, or a topic has new partitions.
    Changed,
}

pub struct Reader {
    pub fetcher: Fetcher,
    printer: Printer,
    range: Range,
    /// The next offset to pass to the printer.
    next: Offsets,
    /// The positions at the last flush.
    written: Offsets,
    /// The offsets before which to stop.
    limits: Offsets,
    commits: Option<Commits>,
}

struct Commits {
    committer: Committer,
    committed: Offsets,
    due_at: Instant,
}

impl Reader {
    pub fn new(fetcher: Fetcher, printer: Printer, range: Range) -> Reader {
        Reader {
            fetcher,
            printer,
            range,
            next: Offsets::new(),
            written: Offsets::new(),
            limits: Offsets::new(),
            commits: None,
        }
    }

    /// Replaces the assigned partitions. Reading starts at each partition's committed offset, or at the start of the range if
    /// there is none.
    pub async fn assign(
        &mut self,
        partitions: &BTreeSet<Partition>,
        committed: Offsets,
        committer: Option<Committer>,
    ) -> Result<(), Failed> {
        let until = match self.range.until {
            Some(until) => self.locate(partitions, until, self.fetcher.isolation).await?,
            None => BTreeMap::new(),
        };
        self.next = Offsets::new();
        self.limits = Offsets::new();
        for (partition, at) in self.locate(partitions, self.range.from, self.fetcher.isolation).await? {
            let limits =
                [until.get(&partition).map(|until| until.offset), self.range.exit_at_end.then_some(at.end)];
            if let Some(limit) = limits.into_iter().flatten().min() {
                self.limits.insert(partition.clone(), limit);
            }
            // Clamp the offset here. An offset beyond the limit is never fetched, so no fetch would correct it, and a group would
            // commit it.
            let from = if self.range.exit_at_end { at.nearest(at.offset) } else { at.offset.max(at.start) };
            let first = committed.get(&partition).copied().unwrap_or(from);
            self.next.insert(partition, first);
        }
        self.written = self.next.clone();
        self.commits = committer.map(|committer| Commits {
            committer,
            committed,
            due_at: clock::now() + COMMIT_INTERVAL,
        });
        Ok(())
    }

    /// Starts reading newly added partitions from their first record.
    pub fn add_new_partitions(&mut self) {
        for partition in self.fetcher.leaders.partitions() {
            self.next.entry(partition).or_insert(0);
        }
    }

    /// Prints records until reading is done or the assignment changes.
    pub async fn read(
        &mut self,
        interrupted: &mut Shutdown,
        rebalance: &mut Shutdown,
    ) -> Result<Ended, Failed> {
        let partitions = self.fetcher.leaders.total();
        loop {
            let mut open = self.next.clone();
            open.retain(|partition, next| *next < self.limit(partition));
            if self.printer.is_done() || (open.is_empty() && self.range.is_limited()) {
                return Ok(Ended::Done);
            } else if self.fetcher.leaders.total() != partitions {
                return Ok(Ended::Changed);
            }

            let fetched = norn_env::select! {
                () = interrupted.signaled() => return Ok(Ended::Done),
                () = rebalance.signaled() => return Ok(Ended::Changed),
                fetched = self.fetcher.fetch(&open) => fetched?,
            };
            let printed = self.print_all(fetched).await;
            self.flush().await?;
            printed?;
            if self.range.is_limited() {
                let left = self
                    .limits
                    .iter()
                    .map(|(partition, limit)| limit - self.next.get(partition).unwrap_or(limit));
                self.printer.show_progress(|| left.fold(0, |sum: i64, left| sum.saturating_add(left.max(0))));
            }
            if self.commits.as_ref().is_some_and(|commits| clock::now() >= commits.due_at)
                && !self.commit().await?
            {
                return Ok(Ended::Changed);
            }
        }
    }

    /// Commits the offsets of the records written since the last commit. Returns false if the group is rebalancing or has removed
    /// this member.
    pub async fn commit(&mut self) -> Result<bool, ClientError> {
        let Some(Commits { committer, committed, due_at }) = &mut self.commits else { return Ok(true) };
        let mut changed = self.written.clone();
        changed.retain(|partition, offset| committed.get(partition) != Some(&*offset));
        *due_at = clock::now() + COMMIT_INTERVAL;
        if changed.is_empty() {
            return Ok(true);
        }

        let Fetcher { client, timeout, .. } = &mut self.fetcher;
        let outcome = retrying(*timeout, async || committer.commit(client, &changed).await).await;
        let error = match outcome {
            Ok(()) => {
                committed.extend(changed);
                return Ok(true);
            }
            Err(error) => error,
        };

        self.commits = None;
        if !matches!(
            error.code(),
            Some(ErrorCode::RebalanceInProgress | ErrorCode::IllegalGeneration | ErrorCode::UnknownMemberId)
        ) {
            return Err(error);
        }
        warn(&format!("the records since the last commit will be read again: {error}"));
        Ok(false)
    }

    async fn print_all(&mut self, fetched: Vec<(Partition, PartitionData)>) -> Result<(), Failed> {
        for (partition, data) in fetched {
            if data.error_code != 0 {
                self.return_into_range(partition).await?;
                continue;
            }
            for batch in
                Batches::new(data.records.unwrap_or_default(), &data.aborted_transactions.unwrap_or_default())
            {
                if self.printer.is_done() {
                    return Ok(());
                }
                let printed = batch
                    .map_err(RecordError::from)
                    .and_then(|(batch, is_visible)| self.print(&partition, batch, is_visible));
                if let Err(error) = printed {
                    let (topic, index) = &partition;
                    let offset = self.next.get(&partition).copied().unwrap_or_default();
                    return Err(Failed::because(format!(
                        "could not decode {topic}-{index} at offset {offset}: {error}"
                    )));
                }
                if self.printer.is_full() {
                    self.flush().await?;
                }
            }
        }
        Ok(())
    }

    fn print(&mut self, partition: &Partition, batch: Batch, is_visible: bool) -> Result<(), RecordError> {
        let limit = self.limit(partition);
        let Some(next) = self.next.get_mut(partition).filter(|next| **next < limit) else { return Ok(()) };
        if is_visible {
            for record in Records::of(batch.bytes, CLIENT_BUFFER_MAX)? {
                let record = record?;
                if record.offset.0 >= limit {
                    break;
                } else if self.printer.is_done() {
                    return Ok(());
                } else if record.offset.0 >= *next {
                    self.printer.add(partition, &record);
                    *next = record.offset.0 + 1;
                }
            }
        }
        let end = batch.header.next_offset().0.min(limit);
        *next = end.max(*next);
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Failed> {
        if self.printer.flush().await? {
            self.written.clone_from(&self.next);
        }
        Ok(())
    }

    /// Resets an out-of-range offset to the nearest valid one. Retention, a trim or an unclean election may have removed the next
    /// offset.
    async fn return_into_range(&mut self, partition: Partition) -> Result<(), ClientError> {
        let located = self
            .locate(&BTreeSet::from([partition.clone()]), Position::Start, Isolation::ReadUncommitted)
            .await?;
        let Some((at, next)) = located.get(&partition).zip(self.next.get_mut(&partition)) else {
            return Ok(());
        };
        let (topic, index) = &partition;
        let nearest = at.nearest(*next);
        if nearest != *next {
            warn(&format!(
                "{topic}-{index} has the offsets {} to {}, so reading continues at {nearest} instead of \
                 {next}",
                at.start, at.end
            ));
            *next = nearest;
        }
        Ok(())
    }

    async fn locate(
        &mut self,
        partitions: &BTreeSet<Partition>,
        position: Position,
        isolation: Isolation,
    ) -> Result<BTreeMap<Partition, Located>, ClientError> {
        let Fetcher { client, timeout, .. } = &mut self.fetcher;
        retrying(*timeout, async || offsets::locate(client, partitions, position, isolation).await).await
    }

    fn limit(&self, partition: &Partition) -> i64 {
        self.limits.get(partition).copied().unwrap_or(i64::MAX)
    }
}
