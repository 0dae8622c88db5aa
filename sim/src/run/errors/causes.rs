//! The table of the faults that explain each error code, on which subject, and until when.
//!
//! A transient fault explains errors for a fixed time. Damage that each startup must find explains errors until the cluster has
//! recovered. Other corruption remains until a read finds it, and explains errors of its replica for the rest of the run.

use std::time::Duration;

use crate::faults::{DiskVerb, Fault, FaultKind, FileKind};
use crate::run::logs::Logged;
use crate::world::{Exit, FaultLog, FaultPeriod};

/// How long after a transient fault has ended its node may still report it.
const REPORTED_WITHIN: Duration = Duration::from_secs(10);

/// How long a node may take to create its reserve file again once its disk has space. It measures the space once per second.
const RESERVE_RENEWED_WITHIN: Duration = Duration::from_secs(2);

/// The causes that explain an error with this code. No fault explains a code that is not listed.
pub(super) fn for_code(code: &str) -> &'static [Cause] {
    use Cause::*;
    const BAD_DISK: Cause = Passing(&[FaultKind::DiskError, FaultKind::DiskFull, FaultKind::BadStart]);

    match code {
        "directory-open-failed" | "directory-offline" | "log-open-failed" | "log-offline" => &[BAD_DISK],
        "read-failed" | "segment-sync-failed" | "write-back-failed" => &[BAD_DISK],
        // A broker that is stopped during its startup logs this error, instead of exiting with it.
        Exit::UNCLEAN => &[BAD_DISK],
        "directory-missing" | "log-directory-missing" => &[BAD_DISK, WipedNodes],
        "coordinator-load-failed" => &[BAD_DISK, CorruptRecords],

        "journal-corrupt" => &[CorruptFile(FileKind::Journal)],
        Exit::JOURNAL_LOST => &[Passing(&[FaultKind::PartialCopy]), CorruptFile(FileKind::Journal)],
        "partition-metadata-corrupt" => &[CorruptFile(FileKind::PartitionMetadata), CorruptReplica],
        "log-start-corrupt" => &[CorruptReplica],
        "segment-missing" => &[LostSegment, CorruptReplica],
        // A partial copy lacks the journal, which had the only durable copy of some records, also of rolled segments.
        "segment-corrupt" => {
            &[CorruptRecords, CorruptReplica, LostTruncation, FailedSync, Passing(&[FaultKind::PartialCopy])]
        }
        "log-incomplete" | "log-reset" => &[CorruptRecords, CorruptReplica],
        // A failed sync may drop bytes that a reader still expects.
        "read-corrupt" => &[CorruptRecords, CorruptLeader, CorruptSource, Passing(&[FaultKind::DiskError])],
        "repair-impossible" | "group-state-lost" | "share-state-lost" | "transaction-state-unreadable" => {
            &[CorruptRecords, CorruptLeader]
        }
        "tier-offsets-lost" | "tier-markers-lost" | "tier-object-lost" | "tier-object-partly-lost" => {
            &[CorruptPartition, CorruptLeader]
        }

        "committed-records-truncated" => &[DeclaredLoss],
        "hanging-transaction-aborted" => {
            &[CorruptPartition, DeclaredLoss, LostCoordinatorState, LostAsyncMarker]
        }

        "metadata-log-lost" => &[CorruptMetadata],
        Exit::SNAPSHOT_CORRUPT => &[FlippedFollowerSnapshot],
        Exit::WAL_FULL => &[TakenReserve],
        "certificate-expired" | Exit::KEYS_UNUSABLE => {
            &[Passing(&[FaultKind::TlsExpiry, FaultKind::TlsFileCorruption])]
        }
        _ => &[],
    }
}

/// A fault that can explain an error, in relation to the error's node, partition or file.
#[derive(Clone, Copy, Debug)]
pub(super) enum Cause {
    /// The node has a fault of one of these kinds, or had one within [`REPORTED_WITHIN`].
    Passing(&'static [FaultKind]),
    /// Nodes are returning from a lost majority with empty disks, and the metadata still count on their replicas.
    WipedNodes,
    /// A file of this kind was corrupted on the node, and the cluster had not recovered [`REPORTED_WITHIN`] ago.
    CorruptFile(FileKind),
    /// The node's metadata log was corrupted.
    CorruptMetadata,
    /// A bit flipped in this snapshot of the node. Unlike a leader, a follower has no state to write it again from.
    FlippedFollowerSnapshot,
    /// The node released its reserve during one `disk-full` fault, and another one took that space.
    TakenReserve,
    /// The node's replica of the partition got a flipped bit, or lost a segment.
    CorruptRecords,
    /// Any replica of the partition did. The others may never get those records.
    CorruptPartition,
    /// The node's replica of the partition lost a segment, with the same time limit.
    LostSegment,
    /// The fault `log-damage` affected this node's replica of the partition. Other replicas copy records, but not files.
    CorruptReplica,
    /// An unclean election may have chosen a corrupted replica before its repair.
    CorruptLeader,
    /// `log-damage` affected this replica and another one, which may ask this one for the records of its repair.
    CorruptSource,
    /// The replica truncated its log, then its journal was corrupted, and then it lost power. That looks like lost records.
    LostTruncation,
    /// A failed fsync dropped unsynced records. If the process ends before it has recorded that, its next startup cannot tell
    /// those records from lost ones.
    FailedSync,
    /// The operator accepted a loss of records in the partition.
    DeclaredLoss,
    /// The operator accepted a loss of records in an internal topic, or a recovery began an unclean epoch in all partitions.
    LostCoordinatorState,
    /// Unsynced bytes were lost, and the topic has `flush.mode=async`.
    LostAsyncMarker,
}

impl Cause {
    pub(super) fn explains(self, error: &Logged, log: &FaultLog) -> bool {
        let broker = log.host_keys.iter().position(|key| *key == error.node);
        // The host of a clone may have the files of any node.
        let is_here = |affected: usize| broker.is_none_or(|broker| broker == affected);
        let is_recent = |at| error.at <= log.aftermath.recovered_from(at).saturating_add(REPORTED_WITHIN);
        let mut begun = log.periods.iter().filter(|period| *period.span.start() <= error.at);
        let mut own = begun.clone().filter(|period| broker.is_some() && period.fault.broker() == broker);
        let mut flips = log
            .corrupted
            .iter()
            .filter(|flip| flip.at <= error.at && error.concerns(&flip.topic, flip.partition));
        let topic = error.topic.as_deref().unwrap_or_default();
        let mut logs = log.corrupt_logs(topic, error.partition).filter(|corrupt| corrupt.at <= error.at);
        let mut declared = log.declared_losses.iter().filter(|loss| *loss.span.start() <= error.at);

        match self {
            Self::Passing(kinds) => own.any(|period| {
                kinds.contains(&period.fault.kind()) && error.at <= *period.span.end() + REPORTED_WITHIN
            }),
            Self::WipedNodes => {
                begun.any(|period| period.fault.wipes_nodes() && period.span.contains(&error.at))
            }
            Self::CorruptFile(kind) => {
                own.any(|period| corruptions(period, kind) && is_recent(*period.span.end()))
            }
            Self::CorruptMetadata => {
                log.corrupt_metadata.iter().any(|(node, at)| *node == error.node && *at <= error.at)
            }
            Self::FlippedFollowerSnapshot => log.flipped_in_followers.iter().any(|(follower, name)| {
                broker == Some(*follower) && error.file.as_ref().is_some_and(|file| file.ends_with(name))
            }),
            Self::TakenReserve => own.any(|period| {
                error.at <= *period.span.end() + REPORTED_WITHIN && takes_released_reserve(period, log)
            }),
            Self::CorruptRecords => flips.any(|flip| is_here(flip.broker)),
            Self::CorruptPartition => flips.next().is_some(),
            // No bit flips in the first byte of a segment.
            Self::LostSegment => {
                flips.any(|flip| flip.position == 0 && is_here(flip.broker) && is_recent(flip.at))
            }
            Self::CorruptReplica => logs.any(|corrupt| is_here(corrupt.broker)),
            Self::CorruptLeader => logs.next().is_some() && Self::DeclaredLoss.explains(error, log),
            Self::CorruptSource => {
                logs.any(|corrupt| !is_here(corrupt.broker)) && Self::CorruptReplica.explains(error, log)
            }
            Self::LostTruncation => own.any(|period| {
                corruptions(period, FileKind::Journal) && is_truncation_lost(error, *period.span.start(), log)
            }),
            Self::FailedSync => own.any(|period| {
                matches!(period.fault, Fault::DiskError { op: DiskVerb::Sync | DiskVerb::SegmentSync, .. })
                    && error.at <= *period.span.end() + REPORTED_WITHIN
            }),
            Self::DeclaredLoss => declared.any(|loss| error.concerns(&loss.topic, loss.partition)),
            Self::LostCoordinatorState => {
                declared.any(|loss| loss.topic.starts_with("__") || log.any(&[FaultKind::LostMajority]))
            }
            Self::LostAsyncMarker => {
                let is_async = error.topic.as_ref().is_some_and(|topic| log.async_txn_topics.contains(topic));
                let mut losses = log.losses.iter().map(|(_, loss)| loss.start());
                // The loss of a failing disk is recorded only at the end of its fault.
                let is_failing = Self::Passing(&[FaultKind::DiskError]).explains(error, log);
                is_async && (is_failing || losses.any(|at| *at <= error.at))
            }
        }
    }
}

fn corruptions(period: &FaultPeriod, kind: FileKind) -> bool {
    matches!(period.fault, Fault::FileCorruption { file, .. } if file == kind)
}

/// Whether this fault filled a disk whose reserve was missing because of another `disk-full` fault.
fn takes_released_reserve(period: &FaultPeriod, log: &FaultLog) -> bool {
    let Fault::DiskFull { broker, .. } = period.fault else { return false };
    let began = *period.span.start();
    let lacked_reserve =
        log.filled_without_reserve.iter().any(|(filled, at)| *filled == broker && period.span.contains(at));

    let was_full = log.periods.iter().any(|earlier| {
        matches!(earlier.fault, Fault::DiskFull { broker: filled, .. } if filled == broker)
            && *earlier.span.start() < began
            && began <= *earlier.span.end() + RESERVE_RENEWED_WITHIN
    });
    lacked_reserve && was_full
}

/// Whether the replica truncated its log before its journal was `corrupt`, and lost unsynced bytes afterwards.
fn is_truncation_lost(error: &Logged, corrupt: Duration, log: &FaultLog) -> bool {
    log.truncations.iter().any(|((broker, node, topic, partition), truncated)| {
        let mut losses = log.losses.iter().filter(|(loser, _)| loser == broker);
        *node == error.node
            && error.concerns(topic, *partition)
            && *truncated <= corrupt
            && losses.any(|(_, loss)| (corrupt..=error.at).contains(loss.start()))
    })
}
