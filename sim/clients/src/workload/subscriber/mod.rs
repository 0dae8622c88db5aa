//! The clients of groups with the consumer protocol (KIP-848). Members join and leave all the time, with either protocol, so that their
//! groups migrate. They read no records, and commit rising numbers for the partitions that they own.
//!
//! # Not covered
//!
//! - No change of a group is large enough to need several batches.
//! - Evictions of classic members are not checked while their group changes its protocol.
//! - Responses are compared with the coordinator's state before a handler encodes them. In consumer and share
//!   groups, only immediate responses are compared.
//! - No ACL hides a topic from a subscription's pattern.

mod admin;
mod classic;
mod consumer;
mod goal;
mod seat;

use norn_env::clock::Duration;

use self::seat::{End, Seat};
use super::actor::Actor;
use super::group_plan::{GroupRole, LASTING};
use super::subscription::TopicIds;

/// The longest pause between two memberships.
const AWAY_MS_MAX: u64 = 3_000;

/// Runs one process of a client.
pub async fn run(actor: &mut Actor, role: GroupRole) {
    let Some(plan) = actor.plan.groups.clone() else { return };
    let (group, is_static, classic_percent) = match role {
        GroupRole::Subscribe { group, is_static, classic_percent } => (group, is_static, classic_percent),
        GroupRole::Administer { group } => return admin::run(actor, &plan, &group).await,
    };
    actor.cluster.expect_success();

    let topics = TopicIds::new(actor, &LASTING).await;
    let instance = is_static.then(|| format!("instance-{}", actor.cluster.client()));
    let mut seat = Seat::new(group.into(), instance, plan);
    let mut end = End::Left;
    while end != End::AtGoal {
        seat.draw_stay(actor);
        end = if actor.cluster.rng().below(100) < classic_percent {
            classic::run(actor, &mut seat).await
        } else {
            consumer::run(actor, &mut seat, topics.clone()).await
        };
        let away = Duration::from_millis(actor.cluster.rng().below(AWAY_MS_MAX));
        actor.rest(away).await;
    }
}
