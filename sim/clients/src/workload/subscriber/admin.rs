//! Grows, creates and deletes the groups' topics, and changes a group setting. The members check the effects, so the responses
//! are ignored.

use norn_env::clock::Duration;
use uuid::Uuid;

use crate::check::Event;
use crate::client::{ANY_VERSION, CallError};
use crate::workload::actor::Actor;
use crate::workload::group_plan::{GroupPlan, LASTING, SHORT_LIVED};
use crate::workload::requests::{self, GROUP};

const PAUSE_MS_MAX: u64 = 10_000;
/// The most partitions that a lasting topic gains.
const GROWTH_MAX: i32 = 2;

/// Works until the end of the faults.
pub async fn run(actor: &mut Actor, plan: &GroupPlan, group: &str) {
    let mut exists = false;
    loop {
        let pause = Duration::from_millis(actor.cluster.rng().below(PAUSE_MS_MAX));
        actor.rest(pause).await;
        if !actor.goes_on().await {
            return;
        }
        let _ = change(actor, plan, group, &mut exists).await;
    }
}

/// Makes one random change. `exists` says whether the short-lived topic probably exists.
async fn change(
    actor: &mut Actor,
    plan: &GroupPlan,
    group: &str,
    exists: &mut bool,
) -> Result<(), CallError> {
    let connection = actor.cluster.any().await;
    let rng = actor.cluster.rng().clone();
    match rng.below(8) {
        0 | 1 => {
            let index = rng.below(LASTING.len() as u64) as usize;
            let topic = LASTING[index];
            let count = plan.partitions[index] + 1 + rng.below(GROWTH_MAX as u64) as i32;
            actor.record(Event::PartitionsRequested { topic: topic.into(), id: Uuid::nil(), count });
            actor.cluster.call(&connection, ANY_VERSION, |_| requests::grow(topic, count)).await.map(drop)
        }
        2 => {
            let interval_ms = rng.chance(0.7).then(|| rng.range(400..1_000).to_string());
            let request =
                requests::set((GROUP, group), "consumer.heartbeat.interval.ms", interval_ms.as_deref());
            actor.cluster.call(&connection, ANY_VERSION, |_| request).await.map(drop)
        }
        3 if *exists => {
            actor.cluster.call(&connection, ANY_VERSION, |_| requests::grow(SHORT_LIVED, 3)).await.map(drop)
        }
        _ if std::mem::take(exists) => actor
            .cluster
            .call(&connection, 1, |version| requests::delete(version, &[SHORT_LIVED]))
            .await
            .map(drop),
        _ => {
            *exists = true;
            let request = requests::create(requests::topic(SHORT_LIVED, rng.range(1..3) as i32));
            // Versions below 4 have no default for the number of replicas.
            actor.cluster.call(&connection, 4, |_| request).await.map(drop)
        }
    }
}
