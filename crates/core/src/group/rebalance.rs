//! Rebalances of classic groups: how a group reaches its next generation, and the timeouts involved.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use norn_protocol::ErrorCode;

use super::action::Response;
use super::append::FollowUp;
use super::context::StepContext;
use super::state::{ClassicGroup, Initial, Joining, State};
use super::timers::Timer;

/// The shortest wait if only static members are left and none has rejoined, whatever their rebalance timeouts are.
const STATIC_REJOIN_WAIT_MIN: Duration = Duration::from_millis(100);

impl ClassicGroup {
    /// Begins a rebalance, or continues the current one.
    pub(super) fn rebalance(&mut self, ctx: &mut StepContext) {
        match &self.state {
            State::Empty => self.begin_initial(ctx),
            State::CompletingRebalance { .. } | State::Stable => self.begin_rebalance(ctx),
            State::PreparingRebalance(_) => self.maybe_complete_join(ctx),
            State::Dead => {}
        }
    }

    /// The first members of an empty group wait for others, so that not every new member causes a rebalance.
    fn begin_initial(&mut self, ctx: &mut StepContext) {
        let delay = ctx.config.initial_rebalance_delay;
        let remaining = self.rebalance_timeout().saturating_sub(delay);
        ctx.set(Timer::Join { group: self.id.clone() }, delay);
        let initial = Some(Initial { delay, remaining, member_added: false });
        self.enter(State::PreparingRebalance(Joining { initial }), ctx.wall);
    }

    fn begin_rebalance(&mut self, ctx: &mut StepContext) {
        if self.is_completing() {
            self.fail_syncs(ErrorCode::RebalanceInProgress, ctx);
        }
        self.pending_sync.clear();
        ctx.timers.cancel(&Timer::Sync { group: self.id.clone() });
        self.enter(State::PreparingRebalance(Joining::default()), ctx.wall);
        if self.has_all_joined() {
            self.complete_join(ctx);
        } else {
            ctx.set(Timer::Join { group: self.id.clone() }, self.rebalance_timeout());
        }
    }

    /// Completes the join phase if all members have joined. The first rebalance of a group always waits for its
    /// delay.
    pub(super) fn maybe_complete_join(&mut self, ctx: &mut StepContext) {
        if self.state == State::PreparingRebalance(Joining::default()) && self.has_all_joined() {
            self.complete_join(ctx);
        }
    }

    /// The join phase has reached its deadline: the rebalance timeout, or one initial delay of a group that was
    /// empty.
    pub(super) fn join_deadline(&mut self, ctx: &mut StepContext) {
        let State::PreparingRebalance(joining) = &mut self.state else { return };
        match &mut joining.initial {
            Some(initial) if initial.member_added && !initial.remaining.is_zero() => {
                let delay = ctx.config.initial_rebalance_delay.min(initial.remaining);
                let remaining = initial.remaining.saturating_sub(initial.delay);
                *initial = Initial { delay, remaining, member_added: false };
                ctx.set(Timer::Join { group: self.id.clone() }, delay);
            }
            _ => self.complete_join(ctx),
        }
    }

    /// Begins the next generation with the members that have joined. Static members keep their place even if they
    /// have not, since they may be restarting.
    fn complete_join(&mut self, ctx: &mut StepContext) {
        ctx.timers.cancel(&Timer::Join { group: self.id.clone() });
        let missing =
            self.members.iter().filter(|member| member.awaiting_join.is_none() && !member.is_static());
        let missing: Vec<_> = missing.map(|member| member.id.clone()).collect();
        for member_id in missing {
            self.drop_member(&member_id, ctx);
        }
        if !self.elect_joined_leader() && !self.members.is_empty() {
            // Only static members are left, and none has joined: wait for one of them, or for their sessions to
            // expire.
            self.state = State::PreparingRebalance(Joining::default());
            let wait = self.rebalance_timeout().max(STATIC_REJOIN_WAIT_MIN);
            return ctx.set(Timer::Join { group: self.id.clone() }, wait);
        }
        self.begin_generation(ctx.wall);
        if self.members.is_empty() {
            // If this record is not written, the next coordinator loads the old generation, which ends when its
            // members' sessions expire.
            ctx.append(vec![self.record(&BTreeMap::new())], None, FollowUp::Nothing);
        } else {
            self.announce_generation(ctx);
        }
    }

    /// Answers the pending JoinGroup requests. From now on, the members must send heartbeats and SyncGroup.
    fn announce_generation(&mut self, ctx: &mut StepContext) {
        let ids: Vec<Arc<str>> = self.members.iter().map(|member| member.id.clone()).collect();
        for member_id in ids {
            let pending = self.members.update(&member_id, |member| {
                member.is_new = false;
                member.awaiting_join.take()
            });
            self.keep_session(&member_id, ctx);
            if let Some(pending) = pending.flatten() {
                let response = self.join_response(&member_id);
                ctx.reply(pending.slot, Response::Join(response));
            }
            self.pending_sync.insert(member_id);
        }
        ctx.set(Timer::Sync { group: self.id.clone() }, self.rebalance_timeout());
    }

    /// Answers all pending SyncGroups with an error.
    pub(super) fn fail_syncs(&mut self, error: ErrorCode, ctx: &mut StepContext) {
        self.members.update_all(|member| {
            if let Some(slot) = member.awaiting_sync.take() {
                ctx.set_session(&self.id, &member.id, member.session_timeout());
                ctx.reject_sync(slot, error);
            }
        });
    }

    /// Removes members that have joined but not synced within the rebalance timeout.
    pub(super) fn sync_deadline(&mut self, ctx: &mut StepContext) {
        if !(self.is_completing() || self.is_stable()) || self.pending_sync.is_empty() {
            return;
        }
        for member_id in std::mem::take(&mut self.pending_sync) {
            self.drop_member(&member_id, ctx);
        }
        self.rebalance(ctx);
    }

    /// The session of a member, or of an assigned id, has expired.
    pub(super) fn session_deadline(&mut self, member_id: &Arc<str>, ctx: &mut StepContext) {
        if self.is_dead() {
            return;
        }
        if self.pending_join.remove(member_id) {
            return self.maybe_complete_join(ctx);
        }
        if self.members.get(member_id).is_some_and(|member| member.is_expired_by_silence()) {
            self.drop_member(member_id, ctx);
            self.rebalance_after_removal(ctx);
        }
    }

    /// Rebalances the remaining members.
    pub(super) fn rebalance_after_removal(&mut self, ctx: &mut StepContext) {
        match &self.state {
            State::CompletingRebalance { .. } | State::Stable => self.begin_rebalance(ctx),
            State::PreparingRebalance(_) => self.maybe_complete_join(ctx),
            State::Empty | State::Dead => {}
        }
    }
}
