//! One membership with the consumer protocol. The member changes its subscription, and delays the revocation of partitions.

use kafka_protocol::ResponseError::{self, *};
use norn_env::clock::{self, Duration, Instant};

use super::seat::{End, Seat};
use crate::check::{MemberStep, TopicPartition};
use crate::client::{CallError, Connection};
use crate::workload::actor::Actor;
use crate::workload::commits::Committer;
use crate::workload::heartbeats::ConsumerMember;
use crate::workload::membership::REBALANCE_MS;
use crate::workload::subscription::{Subscription, TopicIds};

/// The first version of OffsetCommit that members of consumer groups may use.
const WITH_MEMBER_EPOCH: i16 = 9;
/// The probability per second that a member changes its subscription. During a revocation, such a change may bring a partition
/// back.
const RESUBSCRIBES: f64 = 0.05;
const RESUBSCRIBES_WHILE_REVOKING: f64 = 0.3;
/// The probability that a member stops without leaving its group.
const VANISHES: f64 = 0.15;

struct Consumer {
    member: ConsumerMember,
    /// When the member releases its revoked partitions.
    releases_at: Option<Instant>,
    /// The partitions that the member released last, with its membership number and commit identity at that time.
    released: Option<(u64, Committer, Vec<TopicPartition>)>,
}

pub async fn run(actor: &mut Actor, seat: &mut Seat, topics: TopicIds) -> End {
    let mut member = ConsumerMember::new(actor, seat.group.clone(), seat.instance.clone(), topics);
    member.subscribe(Subscription::draw(actor.cluster.rng()));
    let mut consumer = Consumer { member, releases_at: None, released: None };
    loop {
        let connection = seat.connect(actor).await;
        match consumer.step(actor, seat, &connection).await {
            Ok(None) => {}
            Ok(Some(End::Left)) if actor.cluster.rng().chance(VANISHES) => return End::Left,
            Ok(Some(end)) => {
                consumer.member.leave(actor, &connection, end == End::Left).await;
                return end;
            }
            Err(_) => seat.back_off(actor).await,
        }
    }
}

impl Consumer {
    /// Sends a heartbeat, and works until the next one is due.
    async fn step(
        &mut self,
        actor: &mut Actor,
        seat: &mut Seat,
        connection: &Connection,
    ) -> Result<Option<End>, CallError> {
        let resubscribes =
            if self.releases_at.is_some() { RESUBSCRIBES_WHILE_REVOKING } else { RESUBSCRIBES };
        let may_change = actor.works() && !actor.misbehaviour.has_steady_groups;
        if may_change && actor.cluster.rng().chance(resubscribes * self.member.interval.as_secs_f64()) {
            self.member.subscribe(Subscription::draw(actor.cluster.rng()));
        }
        if self.member.heartbeat(actor, connection).await? != 0 {
            return Err(CallError::Lost);
        }

        let next_heartbeat = clock::now() + self.member.interval;
        if seat.wants_commit(actor).await {
            self.commit(actor, seat, connection).await?;
            self.commit_too_late(actor, seat, connection).await?;
        }
        if seat.is_at_goal(actor, connection, self.member.subscription()).await? {
            return Ok(Some(End::AtGoal));
        }
        if seat.is_over(actor) {
            return Ok(Some(End::Left));
        }

        let revoked = self.member.revoked();
        self.releases_at = (!revoked.is_empty())
            .then(|| self.releases_at.unwrap_or_else(|| clock::now() + revocation_time(actor)));
        match self.releases_at.filter(|at| *at <= next_heartbeat) {
            Some(at) => {
                clock::sleep_until(at).await;
                let committed =
                    self.commit_for(actor, seat, connection, self.member.committer(), &revoked).await;
                self.member.release(actor);
                self.releases_at = None;
                self.released = Some((self.member.number(), self.member.committer(), revoked));
                committed?;
            }
            None => clock::sleep_until(next_heartbeat).await,
        }
        Ok(None)
    }

    /// Commits all owned partitions. Sometimes it commits only one, with the epoch in which it was assigned, like a request that
    /// a rebalance has overtaken (KIP-1251).
    async fn commit(&self, actor: &Actor, seat: &Seat, connection: &Connection) -> Result<(), CallError> {
        let mut by = self.member.committer();
        let mut owned: Vec<_> = self.member.owned().keys().cloned().collect();
        if !owned.is_empty() && actor.works() && actor.cluster.rng().chance(0.3) {
            owned = vec![actor.cluster.rng().pick(&owned).clone()];
            by.generation = self.member.owned()[&owned[0]];
        }
        self.commit_for(actor, seat, connection, by, &owned).await
    }

    /// Commits released partitions with the epoch of their release, like a delayed request. The commit must be rejected even if
    /// the member owns them again, since other members may have owned them in between.
    async fn commit_too_late(
        &mut self,
        actor: &Actor,
        seat: &Seat,
        connection: &Connection,
    ) -> Result<(), CallError> {
        let Some((number, by, partitions)) = self.released.take() else { return Ok(()) };
        let is_past = number == self.member.number() && by.generation < self.member.committer().generation;
        // A coordinator that has lost records may be in that epoch again.
        if !is_past || !actor.plan.offsets_sync || !actor.works() {
            return Ok(());
        }
        if seat.commit(actor, connection, number, &by, WITH_MEMBER_EPOCH, &partitions).await? == Some(0) {
            let member = &by.member;
            let epoch = by.generation;
            actor.unexpected(format!(
                "{member} has committed partitions that it had released in epoch {epoch}"
            ));
        }
        Ok(())
    }

    /// Commits these partitions as `by`. The next heartbeat finds out what an error means for the member.
    async fn commit_for(
        &self,
        actor: &Actor,
        seat: &Seat,
        connection: &Connection,
        by: Committer,
        partitions: &[TopicPartition],
    ) -> Result<(), CallError> {
        let number = self.member.number();
        let sent = actor.history().now();
        let response = seat.commit(actor, connection, number, &by, WITH_MEMBER_EPOCH, partitions).await?;
        let Some(error) = response else { return Ok(()) };
        let refusal = ResponseError::try_from_code(error);
        if let Some(StaleMemberEpoch | UnknownMemberId | IllegalGeneration | GroupIdNotFound) = refusal {
            self.member.note(actor, MemberStep::Evicted { error }, actor.history().since(sent));
        }
        Ok(())
    }
}

/// Draws the time that a revocation takes: mostly none, sometimes much of the rebalance timeout, and rarely more.
fn revocation_time(actor: &Actor) -> Duration {
    let rng = actor.cluster.rng();
    let timeout_ms = REBALANCE_MS as u64;
    Duration::from_millis(match rng.below(20) {
        _ if !actor.works() => 0,
        0 => rng.range(timeout_ms..2 * timeout_ms),
        1..9 => rng.below(timeout_ms * 3 / 4),
        _ => 0,
    })
}
