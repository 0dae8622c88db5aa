//! Adds source topics that must not be mirrored: one whose name is already taken, one that is excluded, and one that is deleted
//! after its promotion. The history checks that the last two are not mirrored.
//!
//! `mirror-differences`: a name conflict appears in the health status, and blocks the planned promotion of all topics until the
//! operator accepts it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use norn_clients::workload::mirrored::{Producer, TopicClient};
use norn_clients::workload::tools::Tools;
use norn_clients::workload::{TopicPlan, TrimPlan};
use norn_core::metadata::Topic;
use norn_env::clock;
use norn_env::sim::Stream;

use super::commands::{Attempts, Commands};
use super::{
    Checked, INCOMPATIBILITIES, NAME, POLL_INTERVAL, PROGRESS, PROMOTE, SOURCE_CLIENT, Shared, TRIED_FOR,
    incompatibilities,
};
use crate::world::{BrokerHost, addresses};

pub(super) const TAKEN_TOPIC: &str = "mir-taken";
pub(super) const EXCLUDED_TOPIC: &str = "mir-excluded";
const RETIRED_TOPIC: &str = "mir-retired";
const DEFAULT_REPLICAS: i16 = -1;

/// Performs the tape's additional mirror events. The mirror exists.
pub(super) async fn run(shared: &Arc<Shared>) {
    let (taken, excluded, retired) = futures::join!(take_name(shared), exclude(shared), retire(shared));
    shared.note(taken.and(excluded).and(retired));
}

async fn take_name(shared: &Arc<Shared>) -> Checked {
    if !shared.spec.acts.has_taken_name {
        return Ok(());
    }
    let mut commands = Commands::new(shared, TAKEN_TOPIC);
    let mut attempts = Attempts::new(shared, PROGRESS);
    while shared.mirror.image().topic_by_name(TAKEN_TOPIC).is_none() {
        commands.tools().create_or_grow(&plan(TAKEN_TOPIC), DEFAULT_REPLICAS).await;
        attempts.pause("the local topic with a conflicting name has not been created").await?;
    }
    create_at_source(shared, TAKEN_TOPIC).await?;
    write_at_source(shared, TAKEN_TOPIC).await;
    Ok(())
}

async fn exclude(shared: &Arc<Shared>) -> Checked {
    if !shared.spec.acts.has_excluded_topic {
        return Ok(());
    }
    create_at_source(shared, EXCLUDED_TOPIC).await?;
    write_at_source(shared, EXCLUDED_TOPIC).await;
    Ok(())
}

async fn retire(shared: &Arc<Shared>) -> Checked {
    let Some(at_ms) = shared.spec.acts.retire_ms else { return Ok(()) };
    create_at_source(shared, RETIRED_TOPIC).await?;
    shared.wait_until(at_ms).await;

    let mut commands = Commands::new(shared, RETIRED_TOPIC);
    let mut attempts = Attempts::new(shared, PROMOTE);
    let id = loop {
        if let Some(promoted) = retired_copy(shared).filter(|copy| copy.mirrored().is_none()) {
            break promoted.id;
        }
        let force = true;
        commands.promote(Some(RETIRED_TOPIC), force).await;
        attempts.pause(&format!("{RETIRED_TOPIC} has not been promoted: {}", commands.said)).await?;
    };

    tracing::info!(target: "norn_sim::fault", "the promoted topic {RETIRED_TOPIC} is deleted");
    while shared.mirror.image().topic(id).is_some() {
        commands.tools().delete(id.0).await;
        attempts.pause("a promoted topic has not been deleted").await?;
    }
    Ok(())
}

fn retired_copy(shared: &Shared) -> Option<Arc<Topic>> {
    shared.mirror.image().topic_by_name(RETIRED_TOPIC).cloned()
}

/// Completes a migration that leaves out the topic with the conflicting name. The other topics are already promoted.
pub(super) async fn promote_all(shared: &Arc<Shared>) -> Checked {
    let name = format!("taken:{TAKEN_TOPIC}");
    let mut attempts = Attempts::new(shared, INCOMPATIBILITIES);
    while !source_lists_taken_name(shared) || !is_in_health(shared, &name) {
        attempts.pause(&format!("no broker's health status mentions {name}")).await?;
    }

    tracing::info!(target: "norn_sim::fault", "all topics of the mirror get a planned promotion");
    let mut commands = Commands::new(shared, "mirror-conclusion");
    let mut attempts = Attempts::new(shared, PROMOTE);
    let force = false;
    while !commands.promote(None, force).await {
        let is_corrupt = !shared.source.fault_log.lock().corrupted.is_empty();
        if is_corrupt && attempts.have_lasted(TRIED_FOR) {
            return Ok(());
        }
        attempts.pause(&format!("the promotion of all topics is still blocked by {}", commands.said)).await?;
    }
    incompatibilities::require_named(shared, &name)?;

    let mut attempts = Attempts::new(shared, INCOMPATIBILITIES);
    while shared.mirror.image().mirror_accepts(NAME, &name) && is_in_health(shared, &name) {
        attempts
            .pause(&format!("the health status still reports the accepted incompatibility {name}"))
            .await?;
    }
    Ok(())
}

/// Whether each later round finds the topic, whichever broker it asks.
fn source_lists_taken_name(shared: &Shared) -> bool {
    shared.is_source_healed.load(Ordering::Relaxed)
        && shared.history.lock().is_agreed(shared.source.hosts.len(), TAKEN_TOPIC, 0)
}

fn is_in_health(shared: &Shared, name: &str) -> bool {
    let members = shared.mirror.hosts.iter().filter(|host| host.is_member());
    members
        .filter_map(BrokerHost::monitor)
        .flat_map(|monitor| monitor.problems())
        .any(|problem| problem.text.contains(name))
}

fn plan(name: &str) -> TopicPlan {
    let name = name.to_owned();
    TopicPlan {
        name,
        partitions: 1,
        auto: false,
        sync: true,
        trim: TrimPlan::Records,
        configs: BTreeMap::new(),
    }
}

async fn create_at_source(shared: &Arc<Shared>, name: &str) -> Checked {
    tracing::info!(target: "norn_sim::fault", "creating the topic {name} at the source");
    let mut tools = Tools::new(shared.seed, name, addresses(shared.source.hosts.iter()));
    let mut attempts = Attempts::new(shared, PROGRESS);
    while shared.source.image().topic_by_name(name).is_none() {
        tools.create_or_grow(&plan(name), shared.spec.replication_factor).await;
        attempts.pause(&format!("the source has not created {name}")).await?;
    }
    Ok(())
}

/// Tries to write a batch. A mirror that waits for its copy would hold all offsets back for ever.
async fn write_at_source(shared: &Shared, name: &str) {
    let brokers = addresses(shared.source.hosts.iter());
    let rng = Stream::detached(shared.seed, &format!("{name}/writer"));
    let mut client = TopicClient::new(&plan(name), SOURCE_CLIENT, &brokers, rng);
    let mut producer = Producer::new("");
    while client.produce(&mut producer, 0).await.is_none() && shared.has_faults() {
        clock::sleep(POLL_INTERVAL).await;
    }
}
