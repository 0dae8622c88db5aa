//! A leader's view of one follower.
//!
//! The leader pushes up to [`APPENDS_MAX`] Appends ahead of the Acks, and never resends a single message.
//! After a timeout, it opens a new replication session, which compares the logs again. Each session has its
//! own [`OpenId`], so a late response to an earlier one is ignored.
//!
//! Under steady load, a healthy follower may never be at the log end. The leader therefore records a
//! *target*: an instant, and the log end at that instant. A follower that reaches the target counts as caught
//! up as of that instant.

mod invariants;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use norn_protocol::types::{BrokerEpoch, LeaderEpoch, NodeId, Offset};

use super::cleaned::LeaderCleaned;
use super::disk_space::Headroom;
use super::epochs::EpochEnd;
use super::log::Log;
use super::message::Action;
use super::peer::{Append, Body, Message, OpenId};
use crate::metadata::PartitionEpoch;

/// The timeout without progress after which the leader reopens the replication session, since a message may have been lost.
pub(super) const RETRY: Duration = Duration::from_secs(1);
/// The maximum retry timeout, which doubles with each unanswered Open. A follower with very many partitions may need seconds to
/// answer all, and another Open invalidates the response in flight.
const RETRY_MAX: Duration = Duration::from_secs(4);
/// After this time the leader asks again whether an offline replica has its log open, or a full one has space.
const OFFLINE_RETRY: Duration = Duration::from_secs(5);
/// How long after a replica was last caught up the high watermark waits for it to join the ISR.
const JOIN_TIME: Duration = Duration::from_millis(200);
/// The time limit of a catch-up round for a slow replica. Behind a slow link or disk, a replica under steady load is never close
/// enough to join, and its move would not finish. So the high watermark waits twice this time for it, once it has caught up
/// [`SLOW_ROUNDS`] times within this limit. A replica that is still getting closer needs fewer rounds.
const SLOW_ROUND_MAX: Duration = Duration::from_secs(1);
const SLOW_ROUNDS: u32 = 20;
/// The maximum number of unacknowledged Appends per follower. Further records wait, and are then sent in one Append.
const APPENDS_MAX: usize = 8;

/// The epochs with which a leader opens replication sessions.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lead {
    pub epoch: LeaderEpoch,
    pub partition_epoch: PartitionEpoch,
}

/// The replication progress of one follower in the current leader epoch.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    pub node: NodeId,
    /// The broker epoch of the follower's open connection; `None` without one.
    pub broker_epoch: Option<BrokerEpoch>,
    /// The broker epoch of the follower that acknowledged `flushed` and `log_start`.
    acked_by: Option<BrokerEpoch>,
    /// The follower's flushed offset, as last acknowledged.
    pub flushed: Option<Offset>,
    pub log_start: Offset,
    /// The follower's cleaned offset, as acknowledged in this replication session. In the next session, the follower may have
    /// another log.
    pub cleaned: Option<Offset>,
    /// Whether the follower reported that its log is offline.
    pub is_offline: bool,
    /// The follower's latest disk time, and until when its disk counts as slow.
    pub disk_time: Option<Duration>,
    pub slow_until: Option<Instant>,
    pub headroom: Headroom,
    /// Whether the follower has reported that its disk does not respond, and has sent no Ack since.
    is_stalled: bool,
    attempt: u32,
    state: State,
    retry_at: Option<Instant>,
    /// How long the next Open waits for its response.
    open_timeout: Duration,
    /// No retry happens before this, since the link was still carrying earlier messages.
    retry_held_until: Instant,
    /// The last instant at which the follower had everything that the leader had at that instant. `None` since it reported that
    /// its disk does not respond.
    caught_up_at: Option<Instant>,
    /// Whether `caught_up_at` comes from the follower's acknowledgements, and not only from the leader's start.
    has_caught_up: bool,
    /// A later instant, and the leader's log end at that instant. Once the follower reaches that offset, it counts as caught up
    /// as of that instant.
    target: (Instant, Offset),
    /// While a move waits for the follower to join the ISR: how often it has reached a `target` within [`SLOW_ROUND_MAX`].
    rounds: Option<u32>,
}

/// The offsets of the leader's log that each Append carries.
#[derive(Clone, Copy, Debug, PartialEq)]
struct SentBounds {
    high_watermark: Offset,
    log_start: Offset,
    cleaned: LeaderCleaned,
}

#[derive(Clone, Debug)]
enum State {
    /// There is no connection, or the follower has a newer image, which this leader waits for.
    Idle,
    /// The positions of both logs are being compared.
    Opening,
    /// The follower's log is a prefix of the leader's.
    Replicating {
        next: EpochEnd,
        /// The follower is known to have the records below this offset.
        confirmed: Offset,
        /// The leader's cleaned offset when the replication session was opened.
        cleaned_at_open: Offset,
        /// The ends of Appends that the follower has not acknowledged.
        unacknowledged: VecDeque<Offset>,
        /// The high watermark, log start and cleaned offsets that were sent last.
        bounds: Option<SentBounds>,
        /// When a newer high watermark is sent without records.
        bounds_due: Option<Instant>,
    },
}

impl Progress {
    /// The progress of a follower that has not answered yet. It has all of `lag_time_max` to catch up with a new leader.
    pub fn new(node: NodeId, broker_epoch: Option<BrokerEpoch>, log_end: Offset, now: Instant) -> Progress {
        Progress {
            node,
            broker_epoch,
            acked_by: None,
            flushed: None,
            log_start: Offset::NONE,
            cleaned: None,
            is_offline: false,
            disk_time: None,
            slow_until: None,
            headroom: Headroom::Enough,
            is_stalled: false,
            attempt: 0,
            state: State::Idle,
            retry_at: None,
            open_timeout: RETRY,
            retry_held_until: now,
            caught_up_at: Some(now),
            has_caught_up: false,
            target: (now, log_end),
            rounds: None,
        }
    }

    /// Sets whether a move waits for this follower to join the ISR.
    pub fn set_awaited(&mut self, is_awaited: bool) {
        self.rounds = is_awaited.then(|| self.rounds.unwrap_or(0));
    }

    /// Whether the replication session is not open yet, or waits for an acknowledgement.
    pub fn is_busy(&self) -> bool {
        !matches!(&self.state, State::Replicating { unacknowledged, .. } if unacknowledged.is_empty())
    }

    /// Whether the follower has acknowledged an Append on an open replication session, and its disk responds.
    pub fn is_replicating(&self) -> bool {
        matches!(self.state, State::Replicating { .. })
            && self.flushed.is_some()
            && self.caught_up_at.is_some()
    }

    /// The first offset that the follower has not been sent, or a lower bound while its session opens. `None` without a session.
    pub fn unsent(&self) -> Option<Offset> {
        match &self.state {
            State::Replicating { next, .. } => Some(next.end),
            State::Opening => Some(self.flushed.unwrap_or(Offset::ZERO)),
            State::Idle => None,
        }
    }

    /// Handles a new connection to this incarnation of the follower.
    pub fn connected(
        &mut self,
        broker_epoch: BrokerEpoch,
        lead: Lead,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        self.broker_epoch = Some(broker_epoch);
        self.open_timeout = RETRY;
        if self.acked_by != Some(broker_epoch) {
            // A new incarnation may have another disk.
            self.flushed = None;
            self.log_start = Offset::NONE;
            self.is_offline = false;
        }
        self.open(lead, now, actions);
    }

    /// Follows a newer image, which an idle exchange may have waited for.
    pub fn follow_image(&mut self, lead: Lead, now: Instant, actions: &mut Vec<Action>) {
        if matches!(self.state, State::Idle) {
            self.open(lead, now, actions);
        }
    }

    /// Handles a closed connection. An idle follower was caught up until now, so its lag starts here.
    pub fn disconnected(&mut self, log_end: Offset, now: Instant) {
        self.update_caught_up(log_end, now);
        self.broker_epoch = None;
        self.state = State::Idle;
        self.retry_at = None;
    }

    /// Asks the follower where its log ends.
    pub fn open(&mut self, lead: Lead, now: Instant, actions: &mut Vec<Action>) {
        if self.broker_epoch.is_none() {
            return;
        }
        self.attempt += 1;
        self.state = State::Opening;
        self.cleaned = None;
        self.retry_at = Some(now + self.open_timeout);
        self.open_timeout = RETRY_MAX.min(2 * self.open_timeout);
        self.send(lead, Body::Open { partition_epoch: lead.partition_epoch }, actions);
    }

    fn send(&self, lead: Lead, body: Body, actions: &mut Vec<Action>) {
        let id = OpenId { leader_epoch: lead.epoch, attempt: self.attempt };
        actions.push(Action::Send { to: self.node, message: Message { id, body } });
    }

    /// Handles a message from the follower. With `begins_anew`, a Ready is answered as if the logs had nothing in common.
    pub fn receive(
        &mut self,
        message: Message,
        begins_anew: bool,
        lead: Lead,
        log: &Log,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        if message.id != (OpenId { leader_epoch: lead.epoch, attempt: self.attempt }) {
            return;
        }
        self.open_timeout = RETRY;
        match message.body {
            // The follower's log is open again. Waiting for the retry would add its pause to the one before the log was reopened.
            Body::Ready { .. } if self.is_offline && matches!(self.state, State::Idle) => {
                self.open(lead, now, actions);
            }
            Body::Ready { last } => {
                let common = if begins_anew { Some(nothing_in_common(log)) } else { divergence(log, last) };
                self.ready(last, common, lead, log, now, actions);
            }
            Body::Mismatch => self.open(lead, now, actions),
            Body::Ack { flushed, log_start, cleaned, disk } => {
                self.cleaned = Some(cleaned);
                self.disk_time = disk.time;
                self.slow_until = disk.status.slow_until(now);
                self.headroom = disk.status.headroom();
                self.acknowledged(flushed, log_start, log, now);
            }
            // The follower has a newer image. When this node gets it, it stops leading or opens the replication session again.
            Body::Stale { .. } | Body::NotReplica { .. } => {
                self.state = State::Idle;
                self.retry_at = None;
            }
            Body::Offline => {
                self.is_offline = true;
                self.state = State::Idle;
                // The disconnect may have been processed before this message. Set no retry then, since no Open could be sent.
                self.retry_at = self.broker_epoch.is_some().then(|| now + OFFLINE_RETRY);
            }
            Body::Stalled => {
                self.caught_up_at = None;
                self.target = (now, log.end);
                self.has_caught_up = false;
                self.is_stalled = true;
                // The Ack that ends the stall may be lost, and an idle partition would send no other.
                if self.broker_epoch.is_some() {
                    self.retry_at.get_or_insert(now + RETRY);
                }
            }
            // The follower sends Ready once its image is new enough. If that is lost, the next Open asks again.
            Body::NotYet => {}
            // Only leaders send these.
            Body::Open { .. } | Body::Diverged { .. } | Body::Append(_) => {}
        }
    }

    fn ready(
        &mut self,
        last: EpochEnd,
        common: Option<EpochEnd>,
        lead: Lead,
        log: &Log,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        if !matches!(self.state, State::Opening) {
            return;
        }
        self.retry_at = Some(now + RETRY);
        self.is_offline = false;
        match common {
            None => {
                self.state = State::Replicating {
                    next: last,
                    confirmed: last.end,
                    cleaned_at_open: log.cleaned.offset,
                    unacknowledged: VecDeque::new(),
                    bounds: None,
                    bounds_due: None,
                };
            }
            Some(common) => self.send(lead, Body::Diverged { common }, actions),
        }
    }

    fn acknowledged(&mut self, flushed: Offset, log_start: Offset, log: &Log, now: Instant) {
        let State::Replicating { next, confirmed, unacknowledged, .. } = &mut self.state else { return };
        if flushed > next.end {
            // The follower has more than it was sent. The next Open asks for its position again.
            self.retry_at = Some(now);
            return;
        }
        while unacknowledged.front().is_some_and(|end| *end <= flushed) {
            unacknowledged.pop_front();
        }
        *confirmed = flushed.max(*confirmed);
        self.acked_by = self.broker_epoch;
        self.flushed = self.flushed.max(Some(flushed));
        self.log_start = self.log_start.max(log_start);

        let is_complete = self.flushed >= Some(log.end) && self.log_start >= log.start_for_followers();
        self.retry_at = if is_complete { None } else { Some(now + RETRY) };
        if self.headroom != Headroom::Enough {
            self.retry_at.get_or_insert(now + OFFLINE_RETRY);
        }
        self.is_stalled = false;
        self.update_caught_up(log.end, now);
    }

    /// Sends new records, or new bounds on an idle partition. A high watermark alone waits for `delay`.
    pub fn replicate(
        &mut self,
        lead: Lead,
        log: &Log,
        others_disk_time: Option<Duration>,
        delay: Duration,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        if self.copies_removed_records(log) {
            self.open(lead, now, actions);
        }

        let State::Replicating { next, unacknowledged, bounds, bounds_due, .. } = &mut self.state else {
            return;
        };
        let current = SentBounds {
            high_watermark: log.high_watermark,
            log_start: log.start_for_followers(),
            cleaned: log.cleaned.for_followers(),
        };
        let has_records = next.end < log.end;
        let former_due = bounds_due.take();
        let is_window_full = has_records && unacknowledged.len() >= APPENDS_MAX;
        let is_up_to_date = !has_records && *bounds == Some(current);
        if is_window_full || is_up_to_date {
            return;
        }

        let has_other_bounds =
            bounds.is_none_or(|sent| sent.log_start != current.log_start || sent.cleaned != current.cleaned);
        let has_other_news = has_records || has_other_bounds;
        let latest = now + delay;
        let due = former_due.map_or(latest, |due| due.min(latest));
        if !has_other_news && now < due {
            *bounds_due = Some(due);
            return;
        }

        let append = Append {
            prev: *next,
            end: log.end,
            epochs: log.epochs.between(*next, log.end),
            high_watermark: log.high_watermark,
            log_start: current.log_start,
            cleaned: log.cleaned.for_followers(),
            others_disk_time,
        };
        if has_records {
            *next = log.last();
            unacknowledged.push_back(log.end);
        }
        *bounds = Some(current);

        let is_complete = self.flushed >= Some(log.end) && self.log_start >= log.start_for_followers();
        if !is_complete && self.retry_at.is_none() {
            self.retry_at = Some(now + RETRY);
        }
        self.send(lead, Body::Append(append), actions);
    }

    /// Whether the records that the follower needs next have been deleted or compacted. Queued Appends still read the former log,
    /// which may take hours under a throttle. A new replication session drops them, and continues with the log as it is now.
    fn copies_removed_records(&self, log: &Log) -> bool {
        let State::Replicating { confirmed, cleaned_at_open, .. } = self.state else { return false };
        confirmed < log.start || confirmed.max(cleaned_at_open) < log.cleaned.offset
    }

    /// Clears an expired slow-disk classification, and reopens the replication session after too long without progress.
    pub fn tick(&mut self, lead: Lead, now: Instant, actions: &mut Vec<Action>) {
        self.slow_until = self.slow_until.filter(|until| now < *until);
        if self.retry_at().is_some_and(|at| at <= now) {
            self.open(lead, now, actions);
        }
    }

    /// Returns roughly how long the follower has been silent, if a tick at `now` would reopen its replication session for that
    /// reason.
    pub fn overdue_silence(&self, now: Instant) -> Option<Duration> {
        let overdue = now.checked_duration_since(self.retry_at()?)?;
        match self.state {
            State::Idle => None,
            State::Replicating { .. } if self.headroom != Headroom::Enough => None,
            State::Opening if self.open_timeout == RETRY_MAX => Some(RETRY_MAX + overdue),
            State::Opening | State::Replicating { .. } => Some(RETRY + overdue),
        }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let bounds_due = match self.state {
            State::Replicating { bounds_due, .. } => bounds_due,
            State::Idle | State::Opening => None,
        };
        [self.retry_at(), self.slow_until, bounds_due].into_iter().flatten().min()
    }

    fn retry_at(&self) -> Option<Instant> {
        self.retry_at.map(|at| at.max(self.retry_held_until))
    }

    /// Postpones a retry by the link's delay, since another Open would invalidate the records in flight. The delay varies, so
    /// each call postpones the retry only briefly.
    pub fn link_delayed(&mut self, delay: Duration, now: Instant) {
        if self.retry_at.is_some_and(|at| at <= now && now < at + delay) {
            self.retry_held_until = now + RETRY / 2;
        }
    }

    /// Updates when the follower was last caught up, by its flushed offset and the leader's current and earlier log ends.
    pub fn update_caught_up(&mut self, log_end: Offset, now: Instant) {
        if self.broker_epoch.is_none() || self.is_stalled {
            return;
        }
        if self.flushed >= Some(log_end) {
            self.caught_up_at = Some(now);
            self.has_caught_up = true;
        } else if self.flushed >= Some(self.target.1) {
            self.caught_up_at = self.caught_up_at.max(Some(self.target.0));
            self.has_caught_up = true;
            let is_short = now < self.target.0 + SLOW_ROUND_MAX;
            self.rounds = self.rounds.map(|rounds| rounds.saturating_add(is_short.into()));
            self.target = (now, log_end);
        }
    }

    /// How long the high watermark waits for this replica if it is not in the ISR; `None` if it is not about to join.
    pub fn joins_until(&self) -> Option<Instant> {
        let is_near = self.has_caught_up && self.broker_epoch.is_some() && !self.is_offline;
        if !is_near {
            return None;
        }
        let time = if self.rounds >= Some(SLOW_ROUNDS) { 2 * SLOW_ROUND_MAX } else { JOIN_TIME };
        self.caught_up_at.map(|at| at + time)
    }

    /// When the follower begins to count as lagging, unless it catches up before. `None` if it is connected and caught up.
    pub fn lags_at(&self, log_end: Offset, lag_time_max: Duration) -> Option<Instant> {
        let is_behind = self.broker_epoch.is_none() || self.is_stalled || self.flushed < Some(log_end);
        is_behind.then(|| self.caught_up_at.map_or(self.target.0, |at| at + lag_time_max))
    }
}

/// Compares a follower's position with the leader's log. `None` if the follower's log is a prefix. Otherwise the end of the
/// largest common epoch; [`LeaderEpoch::NONE`] with the log start if there is none or the follower ends before the log start.
fn divergence(log: &Log, last: EpochEnd) -> Option<EpochEnd> {
    let anew = nothing_in_common(log);
    if last.end < log.start {
        return Some(anew);
    }
    if last.epoch == LeaderEpoch::NONE {
        // The follower has no records, whose epochs could differ.
        return (last.end > log.end).then_some(EpochEnd { end: log.end, ..anew });
    }
    let common = log.epochs.end_of(last.epoch, log.end).unwrap_or(anew);
    (common.epoch != last.epoch || common.end < last.end).then_some(common)
}

/// The divergence that makes a follower reset its log to the leader's log start.
fn nothing_in_common(log: &Log) -> EpochEnd {
    EpochEnd { epoch: LeaderEpoch::NONE, end: log.start }
}
