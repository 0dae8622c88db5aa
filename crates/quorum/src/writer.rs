//! The task that owns the metadata WAL. It waits for the disk so that the driver does not have to.
//!
//! It takes jobs from the driver in order, over a bounded channel. It writes the records of all pending jobs with one append and
//! one fdatasync (group commit), and reports which Readies are durable. It ends when the driver drops the channel, or with the
//! error of the first failed write or sync: the durable state is then unknown, so nothing is retried.

use norn_env::clock::{self, Duration};
use norn_env::disk::Disk;
use norn_env::{select, task};
use norn_log::wal::{self, Wal};
use raft::eraftpb::{HardState, SnapshotMetadata};
use tokio::sync::mpsc;

use crate::error::QuorumError;
use crate::record::Record;
use crate::snapshot;
use crate::synced_end::SyncedEnd;

/// The limits of one append: the number of Readies that share it, and the size at which it stops taking more. A single Ready is
/// bounded by the limit on uncommitted proposals.
const JOBS_PER_APPEND_MAX: usize = 64;
const APPEND_BYTES_MAX: usize = 16 << 20;

/// The pause between two checks that an idle WAL still has its files.
const FILE_CHECK_PAUSE: Duration = Duration::from_secs(1);

/// A job of the writer.
#[derive(Debug)]
pub(crate) enum Job {
    /// Make the records durable, then report Ready `number`. An installed snapshot gets its final name.
    Persist { number: u64, records: Vec<wal::Record>, installed: Option<SnapshotMetadata> },
    /// Record a local snapshot, whose file is durable, together with the hard state. Then remove what is before
    /// `keep_from`.
    Record { metadata: SnapshotMetadata, hard_state: HardState, keep_from: u64 },
}

/// A completed job.
#[derive(Debug)]
pub(crate) enum Done {
    /// All Readies up to this number are durable.
    Persisted { number: u64 },
    /// The local snapshot and its record in the WAL are durable.
    Recorded(SnapshotMetadata),
}

/// The state of the task that owns the WAL.
pub(crate) struct Writer {
    pub disk: Disk,
    pub dir: String,
    pub wal: Wal,
    pub synced_end: SyncedEnd,
    pub jobs: mpsc::Receiver<Job>,
    pub done: mpsc::Sender<Done>,
}

impl Writer {
    /// Runs until the driver ends or the disk fails.
    pub async fn run(mut self) -> Result<(), QuorumError> {
        while let Some(job) = self.next_job().await? {
            // A job that was received during batching, but did not fit the batch, is handled next.
            let mut next = Some(job);
            while let Some(job) = next.take() {
                let done = match job {
                    Job::Persist { number, records, installed: None } => {
                        let (done, after) = self.persist(number, records).await?;
                        next = after;
                        done
                    }
                    Job::Persist { number, records, installed: Some(metadata) } => {
                        self.install(&metadata, &records).await?;
                        Done::Persisted { number }
                    }
                    Job::Record { metadata, hard_state, keep_from } => {
                        self.record(metadata, hard_state, keep_from).await?
                    }
                };
                let sent = task::wait(
                    || "metadata WAL: space in the driver's queue".to_owned(),
                    self.done.send(done),
                )
                .await;
                // The synced-end marker is written after the report, so that no commit waits for it.
                self.synced_end.note(self.wal.next_sequence()).await;
                if sent.is_err() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Waits for a job; `None` if the driver has ended. A node may write no metadata for days, and must not go on acknowledging
    /// records for topics that a restart would not know. So the wait fails if the WAL is deleted.
    async fn next_job(&mut self) -> Result<Option<Job>, QuorumError> {
        loop {
            let job = task::idle(|| "metadata WAL: the driver's next job".to_owned(), self.jobs.recv());
            select! {
                job = job => return Ok(job),
                () = clock::idle_for(FILE_CHECK_PAUSE) => {}
            }
            self.wal.check_files().await?;
        }
    }

    /// Performs one group commit. Returns its completion, and a received job that does not belong to it.
    async fn persist(
        &mut self,
        mut number: u64,
        mut records: Vec<wal::Record>,
    ) -> Result<(Done, Option<Job>), QuorumError> {
        let mut jobs = 1;
        let mut after = None;
        let mut bytes = bytes_of(&records);
        while jobs < JOBS_PER_APPEND_MAX && bytes < APPEND_BYTES_MAX {
            match self.jobs.try_recv() {
                Ok(Job::Persist { number: joined, records: more, installed: None }) => {
                    assert!(joined > number, "Ready {joined} after {number}");
                    norn_env::sometimes!("Readies share a sync");
                    number = joined;
                    jobs += 1;
                    bytes += bytes_of(&more);
                    records.extend(more);
                }
                Ok(other) => {
                    after = Some(other);
                    break;
                }
                Err(_) => break,
            }
        }
        task::wait(|| "metadata WAL: append and fdatasync".to_owned(), self.wal.append(&records)).await?;
        Ok((Done::Persisted { number }, after))
    }

    /// Installs a leader's snapshot. The WAL first records that it replaces the log. After a crash from then
    /// on, startup completes the remaining steps.
    async fn install(
        &mut self,
        metadata: &SnapshotMetadata,
        records: &[wal::Record],
    ) -> Result<(), QuorumError> {
        self.wal.append(records).await?;
        norn_env::sometimes!("received snapshot recorded, before its rename");
        snapshot::promote_received(&self.disk, &self.dir, metadata).await?;
        norn_env::sometimes!("received snapshot renamed, before the old log goes");
        self.wal.drop_prefix(metadata.index).await?;
        snapshot::remove_older(&self.disk, &self.dir, metadata.index).await?;
        Ok(())
    }

    async fn record(
        &mut self,
        metadata: SnapshotMetadata,
        hard_state: HardState,
        keep_from: u64,
    ) -> Result<Done, QuorumError> {
        norn_env::sometimes!("local snapshot renamed, before its record");
        // The records that the WAL needs once its old segments are removed.
        let records = [Record::Local(metadata.clone()).encode(), Record::HardState(hard_state).encode()];
        self.wal.append(&records).await?;
        norn_env::sometimes!("local snapshot recorded, before the old log goes");
        self.wal.drop_prefix(keep_from.saturating_sub(1).min(metadata.index)).await?;
        snapshot::remove_older(&self.disk, &self.dir, metadata.index).await?;
        norn_env::sometimes!("metadata-snapshot-stored");
        Ok(Done::Recorded(metadata))
    }
}

fn bytes_of(records: &[wal::Record]) -> usize {
    records.iter().map(|record| record.payload.len()).sum()
}
