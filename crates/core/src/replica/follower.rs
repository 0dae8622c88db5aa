//! The follower's role: truncates its log to a prefix of the leader's, appends the leader's records, and acknowledges its
//! flushed offset.
//!
//! After a leader change, the log may end with records that the new leader lacks. Truncating to the local
//! high watermark would be simpler, but that offset lags behind the leader's, so committed records could be
//! lost (KIP-101). The follower compares leader epochs with the leader instead, as `peer` describes.
//!
//! Invariant: the follower sends Acks only while its log is a prefix of the leader's. It reports its position
//! only while no write is in progress, because a write or a truncation would move the log end afterwards.
//! Each Append names the position that it continues. If that is not the log end, the follower answers
//! Mismatch, and the leader compares the logs again.
//!
//! A leader should never lack records below the follower's high watermark. An unclean election or
//! `flush.mode=async` can explain such a loss, and a log under repair may drop records to copy them again.
//! Otherwise the follower goes offline instead of truncating, since it may have the last copy of committed
//! records.

mod invariants;

use norn_protocol::types::{LeaderEpoch, NodeId, Offset};
use std::time::Instant;

use super::disk_space::Headroom;
use super::epochs::EpochEnd;
use super::log::Log;
use super::message::{Action, OfflineReason};
use super::peer::{Append, Body, Message, OpenId};
use super::shared::Shared;
use crate::metadata::{FlushMode, Partition, PartitionEpoch};

/// An Open that waits for a newer image or for the end of a write before it is answered with Ready.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingOpen {
    pub leader: NodeId,
    pub id: OpenId,
    pub partition_epoch: PartitionEpoch,
}

/// The state of one leader epoch, or of a partition without a leader.
#[derive(Clone, Debug, Default)]
pub(super) struct Follower {
    /// The replication session (exchange) with the leader of this epoch, once its Open was accepted.
    exchange: Option<Exchange>,
    pub followed: Option<Followed>,
    /// The offset from which records are to be copied again, once no write is in progress.
    pub copies_from: Option<Offset>,
    /// How far the leader has cleaned or is cleaning, by its latest Append.
    pub leader_sparse_end: Option<Offset>,
}

/// A follower's leader, with the bounds of its latest Append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Followed {
    pub leader: NodeId,
    pub log_start: Offset,
    pub high_watermark: Offset,
}

#[derive(Clone, Debug)]
struct Exchange {
    leader: NodeId,
    id: OpenId,
    stage: Stage,
    /// Whether the leader knows that the disk does not respond.
    is_stalled: bool,
    /// Whether the previous session was replaced during a write, and so never sent its Ack.
    follows_unacknowledged_write: bool,
}

/// The offsets that an Ack reports, and the headroom.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct AckedOffsets {
    flushed: Offset,
    log_start: Offset,
    cleaned: Offset,
    headroom: Headroom,
}

#[derive(Clone, Debug)]
enum Stage {
    /// A write or a truncation is in progress. Its end determines the log end that Ready states.
    Writing,
    /// Ready was sent. The leader answers with Diverged or with the first Append.
    Ready,
    /// The log is a prefix of the leader's.
    Replicating {
        /// The high watermark and log start of the Append whose records are being written.
        appending: Option<(Offset, Offset)>,
        /// The offsets of the last Ack.
        acknowledged: Option<AckedOffsets>,
    },
}

/// The immediate response to an Open, if it cannot be answered with Ready by [`Follower::advance`].
pub(super) fn response_to_open(
    open: &PendingOpen,
    partition: Option<&Partition>,
    node: NodeId,
) -> Option<Body> {
    let Some(partition) = partition.filter(|known| known.partition_epoch >= open.partition_epoch) else {
        return Some(Body::NotYet);
    };
    let leader_epoch = partition.leader_epoch;
    let partition_epoch = partition.partition_epoch;
    if leader_epoch != open.id.leader_epoch {
        Some(Body::Stale { leader_epoch })
    } else if !partition.replicas.contains(&node) {
        Some(Body::NotReplica { partition_epoch })
    } else if partition.leader != Some(open.leader) {
        // The sender's metadata is not this cluster's. No later image can agree with it, since an epoch has only one leader.
        Some(Body::NotYet)
    } else {
        None
    }
}

impl Follower {
    /// Sends Ready for an Open that need not wait any longer, and an Ack when one of its offsets has changed.
    pub fn advance(&mut self, shared: &mut Shared, now: Instant, actions: &mut Vec<Action>) {
        if shared.log.write.is_none()
            && let Some(from) = self.copies_from.take()
        {
            self.copy_again(from, shared, now, actions);
        }

        let has_opened = shared.partition.as_ref().is_some_and(|partition| {
            let open = shared.pending_open.as_ref();
            open.is_some_and(|open| response_to_open(open, Some(partition), shared.node).is_none())
        });
        if has_opened && let Some(PendingOpen { leader, id, .. }) = shared.pending_open.take() {
            let follows_unacknowledged_write =
                self.exchange.as_ref().is_some_and(Exchange::has_unacknowledged_write);
            self.exchange = Some(Exchange {
                leader,
                id,
                stage: Stage::Writing,
                is_stalled: false,
                follows_unacknowledged_write,
            });
        }

        let Some(exchange) = &mut self.exchange else { return };
        let is_stalled = shared.stalls_at().is_some_and(|at| at <= now);
        if is_stalled && !exchange.is_stalled {
            exchange.send(Body::Stalled, actions);
        }
        if exchange.is_stalled && !is_stalled {
            // The leader counts the disk as stalled until the next Ack, which is due even if no offset has changed.
            if let Stage::Replicating { acknowledged, .. } = &mut exchange.stage {
                *acknowledged = None;
            }
        }
        exchange.is_stalled = is_stalled;
        if matches!(exchange.stage, Stage::Writing) && shared.log.write.is_none() {
            follow_unclean_election(shared, now, actions);
        }
        // If each write outlasts the leader's retry timeout, no session lasts until its write ends. Without an Ack before the next
        // write, the leader would learn neither of the follower's progress nor of its slow disk.
        let is_ack_overdue = exchange.follows_unacknowledged_write;
        match &mut exchange.stage {
            Stage::Writing if shared.log.write.is_none() => {
                exchange.stage = Stage::Ready;
                exchange.send(Body::Ready { last: shared.log.last() }, actions);
            }
            Stage::Replicating { appending, acknowledged } if appending.is_none() || is_ack_overdue => {
                exchange.follows_unacknowledged_write = false;
                let flushed = acknowledged_offset(shared);
                let log_start = shared.log.start;
                let cleaned = shared.log.cleaned.offset;
                let offsets = AckedOffsets { flushed, log_start, cleaned, headroom: shared.headroom };
                if *acknowledged != Some(offsets) {
                    *acknowledged = Some(offsets);
                    let disk = shared.disk.report(shared.headroom, now);
                    exchange.send(Body::Ack { flushed, log_start, cleaned, disk }, actions);
                }
            }
            _ => {}
        }
    }

    /// Truncates the records from `from` on, and makes the leader send them again. The log must not be needed as a copy of them.
    fn copy_again(&mut self, from: Offset, shared: &mut Shared, now: Instant, actions: &mut Vec<Action>) {
        if !may_copy_again(shared) || from >= shared.log.end {
            return;
        }
        let log = &mut shared.log;
        if from > log.start && from >= log.cleaned.sparse_end {
            log.truncate(from, now);
            actions.push(Action::Truncate { end: from, high_watermark: log.high_watermark, lost: 0 });
        } else {
            begin_anew(log, now, actions);
        }
        if let Some(exchange) = self.exchange.take() {
            exchange.send(Body::Mismatch, actions);
        }
    }

    /// Whether the leader was informed that the disk does not respond.
    pub fn is_stalled(&self) -> bool {
        self.exchange.as_ref().is_some_and(|exchange| exchange.is_stalled)
    }

    /// The time at which the follower reports a stalled disk to the leader, unless the disk responds before.
    pub fn next_deadline(&self, shared: &Shared) -> Option<Instant> {
        self.exchange.as_ref().filter(|exchange| !exchange.is_stalled).and_then(|_| shared.stalls_at())
    }

    /// Handles a message of the leader. An error takes the replica offline.
    pub fn receive(
        &mut self,
        from: NodeId,
        message: Message,
        shared: &mut Shared,
        now: Instant,
        actions: &mut Vec<Action>,
    ) -> Result<(), OfflineReason> {
        let Some(exchange) = &mut self.exchange else { return Ok(()) };
        if (exchange.leader, exchange.id) != (from, message.id) {
            return Ok(());
        }
        match (message.body, &exchange.stage) {
            (Body::Diverged { common }, Stage::Ready) => {
                exchange.stage = Stage::Writing;
                truncate(shared, common, exchange.id.leader_epoch, now, actions)?;
                if shared.log.write.is_none() {
                    // The log has to wait for the controller. The leader will open another replication session.
                    self.exchange = None;
                }
            }
            // The leader opens another replication session after a delay. A Mismatch would make it resend the same records at
            // once.
            (Body::Append(append), _) if !append.has_valid_epochs(exchange.id.leader_epoch) => {
                self.exchange = None
            }
            (Body::Append(append), Stage::Ready | Stage::Replicating { appending: None, .. }) => {
                let is_left_out = is_left_out(shared, &append);
                if is_left_out {
                    begin_anew(&mut shared.log, now, actions);
                }
                if is_left_out || append.prev != shared.log.last() {
                    exchange.send(Body::Mismatch, actions);
                    self.exchange = None;
                    return Ok(());
                }
                let Append { log_start, high_watermark, .. } = append;
                self.followed = Some(Followed { leader: from, log_start, high_watermark });
                self.leader_sparse_end = Some(append.cleaned.sparse_end);
                exchange.append(append, shared, now, actions);
            }
            _ => {}
        }
        Ok(())
    }

    /// A write has ended. If it was an Append, its high watermark and log start apply now.
    pub fn appended(&mut self, shared: &mut Shared, actions: &mut Vec<Action>) {
        let Some(exchange) = &mut self.exchange else { return };
        if let Stage::Replicating { appending, .. } = &mut exchange.stage
            && let Some((high_watermark, log_start)) = appending.take()
        {
            apply_bounds(shared, high_watermark, log_start, actions);
        }
    }

    /// Tells the leader that this log is offline.
    pub fn end(self, actions: &mut Vec<Action>) {
        if let Some(exchange) = self.exchange {
            exchange.send(Body::Offline, actions);
        }
    }
}

impl Exchange {
    fn has_unacknowledged_write(&self) -> bool {
        self.follows_unacknowledged_write
            || matches!(self.stage, Stage::Replicating { appending: Some(_), .. })
    }

    fn send(&self, body: Body, actions: &mut Vec<Action>) {
        actions.push(Action::Send { to: self.leader, message: Message { id: self.id, body } });
    }

    fn append(&mut self, append: Append, shared: &mut Shared, now: Instant, actions: &mut Vec<Action>) {
        let acknowledged = match self.stage {
            Stage::Replicating { acknowledged, .. } => acknowledged,
            _ => None,
        };
        // A replica that catches up writes far more at once than the others do.
        let is_compared = shared.disk.is_slow(now) || shared.isr().any(|node| *node == shared.node);
        shared.disk.others = if is_compared { append.others_disk_time } else { None };
        let first_offset = (append.prev.end < append.end).then_some(append.prev.end);
        shared.log.cleaned.follow(append.cleaned, first_offset);

        let mut appending = None;
        if append.end > append.prev.end {
            // Drop an epoch in which this replica led without writing a record, or the following records would be attributed to
            // it.
            shared.log.epochs.truncate(shared.log.end);
            shared.log.write_started(append.epochs, now);
            actions.push(Action::AppendReceived);
            appending = Some((append.high_watermark, append.log_start));
        } else {
            apply_bounds(shared, append.high_watermark, append.log_start, actions);
        }
        self.stage = Stage::Replicating { appending, acknowledged };
    }
}

/// Whether the log may drop committed records to copy them again: it is being repaired, and no other node relies on it.
fn may_copy_again(shared: &Shared) -> bool {
    shared.is_repairing && !is_electable(shared)
}

fn is_electable(shared: &Shared) -> bool {
    shared.partition.as_ref().is_none_or(|known| known.is_electable(shared.node))
}

/// Removes all records, which the leader then sends again. The log must not be needed as a copy of them.
fn begin_anew(log: &mut Log, now: Instant, actions: &mut Vec<Action>) {
    log.restart(log.start, now);
    actions.push(Action::Restart { start: log.start, lost: 0 });
}

/// Empties a cleaned log once after each unclean election: the new leader may lack records that have replaced others here.
///
/// With `flush.mode=async`, each power loss on all replicas counts as such an election, and would leave a single copy of the log.
/// A log that has all replacing records therefore stays, and `truncate` empties it if the leader lacks one of them.
fn follow_unclean_election(shared: &mut Shared, now: Instant, actions: &mut Vec<Action>) {
    let Some(epoch) = shared.partition.as_ref().map(|known| known.last_unclean_epoch) else { return };
    let log = &shared.log;
    let is_compared = shared.settings.flush_mode == FlushMode::Async && log.cleaned.sparse_end <= log.end;
    if !is_compared && !is_electable(shared) && log.cleaned.predates(epoch, log.last().epoch) {
        begin_anew(&mut shared.log, now, actions);
    }
    shared.log.cleaned.unclean_epoch = epoch;
}

/// Whether the log may have records whose tombstones the leader no longer has. A replica that can be elected has the tombstones.
fn is_left_out(shared: &Shared, append: &Append) -> bool {
    let log = &shared.log;
    log.cleaned.was_left_out(append.cleaned, log.start) && log.start < log.end && !is_electable(shared)
}

/// Returns the offset up to which the leader may rely on this log. A log that is being repaired acknowledges nothing, which keeps
/// it out of the ISR.
fn acknowledged_offset(shared: &Shared) -> Offset {
    if shared.is_repairing && shared.isr().all(|member| *member != shared.node) {
        shared.log.start
    } else {
        shared.flushed_offset()
    }
}

/// Adopts the leader's high watermark and log start offset, up to this log's end.
fn apply_bounds(shared: &mut Shared, high_watermark: Offset, log_start: Offset, actions: &mut Vec<Action>) {
    shared.raise_high_watermark(high_watermark.min(shared.log.end), actions);
    let start = log_start.min(shared.log.high_watermark);
    if start > shared.log.start {
        actions.push(Action::DeleteRecords { start });
    }
}

/// Truncates the records that the leader lacks. The leader may lack records below this replica's high watermark only after an
/// unclean election since the last record, or under `flush.mode=async`. A cleaned log is not truncated, but emptied.
fn truncate(
    shared: &mut Shared,
    common: EpochEnd,
    leader_epoch: LeaderEpoch,
    now: Instant,
    actions: &mut Vec<Action>,
) -> Result<(), OfflineReason> {
    // An older copy of its files may lack the epochs of the missing records too, which then seem to differ from the leader's.
    let is_copied_again = may_copy_again(shared);
    let is_electable = is_electable(shared);
    let log = &mut shared.log;
    let own = log.epochs.end_of(common.epoch, log.end);
    let (is_anew, end) = match own {
        _ if common.epoch == LeaderEpoch::NONE => (true, common.end),
        None => (false, log.start.min(common.end)),
        Some(own) if own.epoch == common.epoch => (false, own.end.min(common.end)),
        Some(own) => (false, own.end),
    };
    let high_watermark = log.high_watermark;

    // Without fsyncs, each leader resets an empty log, whether or not it has lost records.
    let is_precaution = log.start == log.end && shared.settings.flush_mode == FlushMode::Async;
    let lost = if is_precaution || is_copied_again { 0 } else { (high_watermark.0 - end.0).max(0) };
    let is_explained = shared.settings.flush_mode == FlushMode::Async
        || shared.partition.as_ref().is_some_and(|known| known.last_unclean_epoch > log.last().epoch);
    if lost > 0 && !is_explained {
        return Err(OfflineReason::CommittedRecordsMissing { leader_epoch, end, high_watermark });
    }

    // If the leader has lost records that this log has already deleted, the whole log is reset.
    if is_anew || end < log.start {
        log.restart(end, now);
        actions.push(Action::Restart { start: end, lost });
    } else if end < log.cleaned.sparse_end.min(log.end) {
        // The truncated records may have replaced others, which only the leader still has.
        if is_electable {
            actions.push(Action::GiveUpEligibility)
        } else {
            log.restart(log.start, now);
            actions.push(Action::Restart { start: log.start, lost });
        }
    } else {
        log.truncate(end, now);
        actions.push(Action::Truncate { end, high_watermark: log.high_watermark, lost });
    }
    Ok(())
}
