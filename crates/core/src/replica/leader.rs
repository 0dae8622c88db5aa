//! The leader's role: replicates to followers, advances the high watermark, maintains the ISR, and answers pending requests.

mod invariants;
mod resignation;

use std::time::{Duration, Instant};

use norn_protocol::ErrorCode;
use norn_protocol::types::{BrokerEpoch, LeaderEpoch, NodeId, Offset};

pub(super) use self::resignation::Resignation;
use super::departure::Departure;
use super::disk_times::LongestDiskTimes;
use super::epochs::{EpochEnd, EpochStart};
use super::followers::Followers;
use super::isr::IsrRequests;
use super::log::Log;
use super::membership::{Proposal, is_excluded_as_slow, keeps_full_isr, propose_isr};
use super::message::{Acks, Action, AlterOutcome, Slot};
use super::peer::{Body, Message};
use super::pending::PendingAcks;
use super::progress::{Lead, Progress};
use super::shared::Shared;
use super::successors::Successors;
use crate::metadata::{FlushMode, Partition};

/// The state of one leader epoch.
#[derive(Clone, Debug)]
pub(super) struct Leader {
    lead: Lead,
    /// The log end when the epoch began.
    pub epoch_start: Offset,
    /// All other replicas.
    followers: Followers,
    isr_requests: IsrRequests,
    /// Requests with `acks=1`, which wait for this log to be durable.
    until_durable: PendingAcks,
    /// Requests with `acks=all`, which wait for the high watermark.
    until_committed: PendingAcks,
    /// DeleteRecords requests, which wait for the replicas in sync.
    until_deleted: PendingAcks,
    /// When the high watermark no longer waits for replicas that are about to join the ISR; `None` if it does not.
    waits_for_joiners_until: Option<Instant>,
    resignation: Resignation,
    departure: Departure,
    /// The end of the records that this leader or an earlier one may have acknowledged for `acks=1`.
    acknowledged: Offset,
    /// Whether another replica has reported a later leader epoch.
    pub is_superseded: bool,
}

impl Leader {
    /// Begins an epoch at the log's end.
    pub fn start(
        shared: &mut Shared,
        partition: &Partition,
        now: Instant,
        actions: &mut Vec<Action>,
    ) -> Leader {
        let epoch = partition.leader_epoch;
        let start = shared.log.end;
        shared.log.epochs.assign(EpochStart { epoch, start });
        shared.log.cleaned.lead(start, partition.last_unclean_epoch);
        actions.push(Action::StartEpoch { epoch, start });
        let mut leader = Leader {
            lead: Lead { epoch, partition_epoch: partition.partition_epoch },
            epoch_start: start,
            followers: Followers::default(),
            isr_requests: IsrRequests::default(),
            until_durable: PendingAcks::default(),
            until_committed: PendingAcks::default(),
            until_deleted: PendingAcks::default(),
            waits_for_joiners_until: None,
            resignation: Resignation::NotDue,
            departure: Departure::NotDue,
            acknowledged: start,
            is_superseded: false,
        };
        leader.follow_image(shared, partition, now, actions);
        leader
    }

    /// Records that followers have not acknowledged, added up over the followers that `counted` selects.
    pub fn lag(&self, log: &Log, counted: impl Fn(NodeId) -> bool) -> i64 {
        let missing = |flushed: Option<Offset>| log.end.0 - flushed.unwrap_or(log.start).0;
        let followers = self.followers.values().filter(|follower| counted(follower.node));
        followers.map(|follower| missing(follower.flushed).max(0)).sum()
    }

    pub fn followers_log_start(&self) -> Option<Offset> {
        self.followers.values().map(|follower| follower.log_start).max()
    }

    #[cfg(test)]
    pub fn flushed_on(&self, follower: NodeId) -> Option<Offset> {
        self.followers.get(&follower)?.flushed
    }

    /// The offsets on which the pending requests depend, for the wait-for report.
    pub fn describe_pending(&self, shared: &Shared) -> String {
        let members = self.isr_requests.maximal_isr(shared);
        let flushed = members.map(|node| match self.followers.get(&node) {
            None => format!("{} here", shared.flushed_offset()),
            Some(follower) => {
                let flushed = follower.flushed.map_or("unknown".to_owned(), |offset| offset.to_string());
                let link = if follower.broker_epoch.is_some() { "" } else { " (not connected)" };
                format!("{flushed} on node {node}{link}")
            }
        });
        format!(
            "the ISR to flush up to offset {} in leader epoch {}, at the high watermark {}: it has {}{}",
            shared.log.end,
            self.lead.epoch,
            shared.log.high_watermark,
            flushed.collect::<Vec<_>>().join(", "),
            if shared.has_min_isr() { "" } else { ", and is below min.insync.replicas" },
        )
    }

    /// The members of the maximal ISR that have flushed nothing beyond the high watermark.
    pub fn awaited_followers(&self, shared: &Shared) -> Vec<NodeId> {
        let is_behind = |follower: &Progress| follower.flushed <= Some(shared.log.high_watermark);
        let members = self.isr_requests.maximal_isr(shared);
        members.filter(|node| self.followers.get(node).is_some_and(is_behind)).collect()
    }

    pub fn flushed_offsets(&self) -> impl Iterator<Item = (NodeId, Option<Offset>)> + Clone {
        self.followers.values().map(|follower| (follower.node, follower.flushed))
    }

    pub fn cleaned_offsets(&self) -> impl Iterator<Item = (NodeId, Option<Offset>)> {
        self.followers.values().map(|follower| (follower.node, follower.cleaned))
    }

    pub fn successors<'a>(&'a self, shared: &'a Shared) -> Successors<'a> {
        Successors {
            shared,
            followers: &self.followers,
            isr_requests: &self.isr_requests,
            acknowledged: self.acknowledged,
            resignation: self.resignation,
            is_departing: self.departure == Departure::Draining,
        }
    }

    pub fn epoch(&self) -> LeaderEpoch {
        self.lead.epoch
    }

    pub fn unsent(&self, shared: &Shared) -> Option<Offset> {
        shared.isr().filter_map(|node| self.followers.get(node)?.unsent()).min()
    }

    pub fn busy_followers(&self) -> usize {
        self.followers.values().filter(|follower| follower.is_busy()).count()
    }

    pub fn silent_followers(&self, now: Instant) -> Vec<(NodeId, Duration)> {
        let followers = self.followers.values();
        followers.filter_map(|follower| Some((follower.node, follower.overdue_silence(now)?))).collect()
    }

    pub fn pending(&self) -> usize {
        self.until_durable.len() + self.until_committed.len() + self.until_deleted.len()
    }

    /// Handles a newer state of the partition in the same leader epoch, which invalidates earlier ISR requests.
    pub fn follow_image(
        &mut self,
        shared: &Shared,
        partition: &Partition,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        self.lead.partition_epoch = partition.partition_epoch;
        self.isr_requests = IsrRequests::default();
        self.departure = Departure::NotDue;
        self.resignation.follow_image();

        self.followers.retain(|node| partition.replicas.contains(node));
        for follower in self.followers.values_mut() {
            follower.follow_image(self.lead, now, actions);
        }
        for node in partition.replicas.iter().copied().filter(|node| *node != shared.node) {
            let follower = self.followers.get_or_insert_with(node, || {
                let broker_epoch = shared.connections.get(&node).copied();
                let mut follower = Progress::new(node, broker_epoch, shared.log.end, now);
                follower.follow_image(self.lead, now, actions);
                follower
            });
            follower.set_awaited(partition.is_new_replica(node) && !partition.isr.contains(&node));
        }
    }

    pub fn connected(&mut self, node: NodeId, epoch: BrokerEpoch, now: Instant, actions: &mut Vec<Action>) {
        if let Some(follower) = self.followers.get_mut(&node) {
            follower.connected(epoch, self.lead, now, actions);
        }
    }

    pub fn link_delayed(&mut self, node: NodeId, delay: Duration, now: Instant) {
        if let Some(follower) = self.followers.get_mut(&node) {
            follower.link_delayed(delay, now);
        }
    }

    pub fn disconnected(&mut self, node: NodeId, log_end: Offset, now: Instant) {
        if let Some(follower) = self.followers.get_mut(&node) {
            follower.disconnected(log_end, now);
        }
    }

    pub fn receive(
        &mut self,
        from: NodeId,
        message: Message,
        shared: &Shared,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        if matches!(message.body, Body::Stale { leader_epoch } if leader_epoch > self.lead.epoch) {
            self.is_superseded = true;
        }

        let may_skip =
            matches!(message.body, Body::Ready { last } if self.may_skip_records(from, last, shared));
        if let Some(follower) = self.followers.get_mut(&from) {
            follower.receive(message, may_skip, self.lead, &shared.log, now, actions);
        }
    }

    /// Whether a follower with an empty log has to reset it to this log's start. After an unclean election, and under
    /// `flush.mode=async`, this log may have new records at offsets that the follower has deleted, and an empty log has no epoch that could
    /// show it. A replica keeps its end if the controller may elect it, or if this leader counts its acknowledgement.
    fn may_skip_records(&self, node: NodeId, last: EpochEnd, shared: &Shared) -> bool {
        let Some(partition) = &shared.partition else { return false };
        let is_empty_beyond_start = last.epoch == LeaderEpoch::NONE && last.end > shared.log.start;
        let may_reuse_offsets = shared.settings.flush_mode == FlushMode::Async
            || partition.last_unclean_epoch != LeaderEpoch::NONE;
        if !is_empty_beyond_start || !may_reuse_offsets {
            return false;
        }

        let is_electable = partition.elr.contains(&node)
            || self.isr_requests.maximal_isr(shared).any(|member| member == node);
        !is_electable && self.followers.get(&node).is_some_and(|follower| follower.flushed.is_none())
    }

    /// Notes which followers are caught up before new records arrive: their lag begins now, not at their last acknowledgement.
    pub fn before_append(&mut self, log_end: Offset, now: Instant) {
        for follower in self.followers.values_mut() {
            follower.update_caught_up(log_end, now);
        }
    }

    pub fn await_records(
        &mut self,
        slot: Slot,
        acks: Acks,
        first: Offset,
        last: Offset,
        deadline: Instant,
        actions: &mut Vec<Action>,
    ) {
        match acks {
            Acks::None => actions.push(Action::Respond { slot, result: Ok(first) }),
            Acks::Leader => self.until_durable.push(slot, first, last, deadline),
            Acks::All => self.until_committed.push(slot, first, last, deadline),
        }
    }

    pub fn await_log_start(&mut self, slot: Slot, start: Offset, deadline: Instant) {
        self.until_deleted.push(slot, start, start.plus(-1), deadline);
    }

    pub fn alter_partition_answered(&mut self, request: u64, outcome: AlterOutcome, now: Instant) {
        self.isr_requests.answered(request, outcome, now);
    }

    /// Handles deadlines: expired acks, retries, and a disk that hangs.
    pub fn tick(&mut self, shared: &Shared, now: Instant, actions: &mut Vec<Action>) {
        for pending in self.all_pending() {
            while let Some(slot) = pending.pop_expired(now) {
                actions.push(Action::Respond { slot, result: Err(ErrorCode::RequestTimedOut) });
            }
        }
        for follower in self.followers.values_mut() {
            follower.tick(self.lead, now, actions);
        }
        self.resign_if_stalled(shared, now, actions);
    }

    pub fn next_deadline(&self, shared: &Shared) -> Option<Instant> {
        let deadlines = [
            self.until_durable.next_deadline(),
            self.until_committed.next_deadline(),
            self.until_deleted.next_deadline(),
            shared.handovers.next_deadline(),
            self.departure.next_deadline(),
            self.resignation.next_deadline(),
            self.followers.values().filter_map(Progress::next_deadline).min(),
            self.isr_requests.next_deadline(),
            self.next_lag(shared),
            self.resigns_at(shared),
            self.waits_for_joiners_until,
        ];
        deadlines.into_iter().flatten().min()
    }

    /// When the next member of the ISR begins to count as lagging. `None` while no AlterPartition can be sent.
    fn next_lag(&self, shared: &Shared) -> Option<Instant> {
        if self.isr_requests.is_pending() || self.isr_requests.next_deadline().is_some() {
            return None;
        }
        let members = shared.isr().filter_map(|node| self.followers.get(node));
        members.filter_map(|member| member.lags_at(shared.log.end, shared.settings.lag_time_max)).min()
    }

    /// Advances the high watermark, answers requests, replicates, and adapts the ISR, as far as the current state allows.
    pub fn advance(&mut self, shared: &mut Shared, now: Instant, actions: &mut Vec<Action>) {
        self.waits_for_joiners_until = None;
        if shared.has_min_isr()
            && let Some(end) = self.in_sync_end(shared)
        {
            let end = self.wait_for_joiners(end, shared, now);
            shared.raise_high_watermark(end, actions);
        }

        let cleaned = &mut shared.log.cleaned;
        if cleaned.everywhere < cleaned.offset {
            // All assigned replicas count, in sync or not.
            let mut least = Some(cleaned.offset);
            for (_, offset) in self.cleaned_offsets() {
                // An unknown offset is `None`, which is less than any other.
                least = least.min(offset);
            }
            cleaned.everywhere = cleaned.everywhere.max(least.unwrap_or(Offset::ZERO));
        }

        self.advance_resignation(shared, now, actions);
        self.respond(shared, actions);
        self.departure = self.departure.next(&self.successors(shared), now);
        self.replicate(shared, now, actions);
        self.alter_isr(shared, now, actions);
    }

    /// Sends followers what they lack. Each replica learns the longest disk time of the others in sync, and so does this one.
    fn replicate(&mut self, shared: &mut Shared, now: Instant, actions: &mut Vec<Action>) {
        let mut times = LongestDiskTimes::default();
        for node in shared.isr() {
            let time = match self.followers.get(node) {
                Some(follower) => follower.disk_time,
                None => shared.disk.time,
            };
            times.add(*node, time);
        }
        shared.disk.others = times.longest_without(shared.node);

        let delay = self.successors(shared).high_watermark_delay();
        for follower in self.followers.values_mut() {
            let others = times.longest_without(follower.node);
            follower.replicate(self.lead, &shared.log, others, delay, now, actions);
        }
    }

    /// The lowest flushed offset over the maximal ISR; `None` until each member has acknowledged in this epoch.
    fn in_sync_end(&self, shared: &Shared) -> Option<Offset> {
        let members = self.isr_requests.maximal_isr(shared);
        let mut least = shared.flushed_offset();
        for node in members.filter(|node| *node != shared.node) {
            let follower = self.followers.get(&node)?;
            least = least.min(follower.flushed?);
        }
        Some(least)
    }

    /// Holds the high watermark back for replicas that are about to join the ISR. Under a steady load they would otherwise
    /// never reach it, since it advances before each of their acknowledgements arrives (Kafka's
    /// `Partition.shouldWaitForReplicaToJoinIsr`).
    fn wait_for_joiners(&mut self, end: Offset, shared: &Shared, now: Instant) -> Offset {
        let is_member =
            |node| shared.partition.as_ref().is_some_and(|partition| partition.isr.contains(node));
        let mut least = end;
        for follower in self.followers.values() {
            let node = &follower.node;
            if is_member(node)
                || self.isr_requests.is_pausing(*node, now)
                || is_excluded_as_slow(*node, &self.followers, shared, now)
            {
                continue;
            }

            let Some(until) = follower.joins_until() else { continue };
            let Some(flushed) = follower.flushed else { continue };
            if now < until && flushed < end {
                least = least.min(flushed);
                let earliest = self.waits_for_joiners_until.map_or(until, |other| other.min(until));
                self.waits_for_joiners_until = Some(earliest);
            }
        }
        least
    }

    /// Decides acknowledgements. `acks=1` is answered once the flushed offset has passed its records, `acks=all` once the high
    /// watermark has, and DeleteRecords once each replica in sync has raised its log start. While the ISR is smaller than
    /// `min.insync.replicas`, requests with `acks=all` that are still pending fail.
    fn respond(&mut self, shared: &Shared, actions: &mut Vec<Action>) {
        let durable = self.successors(shared).acknowledgeable();
        let waiting = self.until_durable.len();
        self.until_durable.respond_below(durable, actions);
        if self.until_durable.len() < waiting {
            self.acknowledged = self.acknowledged.max(durable);
        }

        self.until_committed.respond_below(shared.log.high_watermark, actions);
        if !shared.has_min_isr() {
            // The high watermark cannot advance, so pending acks fail at once instead of at their deadline.
            self.until_committed.fail_all(ErrorCode::NotEnoughReplicasAfterAppend, actions);
        } else if !self.until_deleted.is_empty() {
            // Each replica that may be elected next has deleted the records too.
            let members = self.isr_requests.maximal_isr(shared);
            let log_starts = members.filter_map(|node| Some(self.followers.get(&node)?.log_start));
            let least = log_starts.fold(shared.log.start, Ord::min);
            self.until_deleted.respond_below(least, actions);
        }
    }

    /// Requests another ISR if members lag, other replicas have caught up, or this leader is drained for its departure.
    fn alter_isr(&mut self, shared: &mut Shared, now: Instant, actions: &mut Vec<Action>) {
        if !self.isr_requests.is_free(now) {
            return;
        }

        let Some(partition) = &shared.partition else { return };
        let has_other_cause = self.departure == Departure::Draining || self.isr_requests.is_unknown();
        if !has_other_cause && keeps_full_isr(&self.successors(shared), partition, now) {
            return;
        }

        let Proposal { mut isr, added } =
            propose_isr(&self.successors(shared), partition, self.epoch_start, now);
        let is_changed = !added.is_empty() || isr.len() < partition.isr.len();
        let departs =
            !is_changed && self.departure == Departure::Draining && self.successors(shared).are_drained();
        if departs {
            isr.retain(|(node, _)| *node != shared.node);
        }
        if is_changed || departs || self.isr_requests.is_unknown() {
            shared.last_request += 1;
            let request = shared.last_request;
            let Lead { epoch: leader_epoch, partition_epoch } = self.lead;
            self.isr_requests.sent(request, added);
            actions.push(Action::AlterPartition { request, leader_epoch, partition_epoch, isr });
        }
    }

    fn all_pending(&mut self) -> [&mut PendingAcks; 3] {
        [&mut self.until_durable, &mut self.until_committed, &mut self.until_deleted]
    }

    /// Ends the epoch: all pending requests get this error.
    pub fn end(mut self, code: ErrorCode, actions: &mut Vec<Action>) {
        for pending in self.all_pending() {
            pending.fail_all(code, actions);
        }
    }
}
