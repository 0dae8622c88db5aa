//! Adds replicas of a new internal topic on the brokers that start soon after its creation.
//!
//! A waiting client can make the first broker of a new cluster create the topic before the other brokers have registered. That
//! broker then adds the missing replicas. After it restarts, and for brokers that join later, the health report asks the
//! operator to run a balance instead.

use std::{collections::BTreeMap, sync::Arc};

use norn_config::InternalReplicas;
use norn_core::{
    controller::{
        ConfigEdit, ConfigOp, ConfigTarget, Failure, PartitionMove, Request, ResourceEdits, Response, Wanted,
    },
    metadata::Image,
    nodes::{InternalFactors, Layout, Objective, Usage, plan},
};
use norn_env::{
    clock::{self, Duration},
    sync::Mutex,
    task::{self, Handle},
};
use norn_node::controller::Controller;
use tracing::{info, warn};

/// How long after its creation a topic gains replicas. A later broker may be meant to replace another one, and a higher
/// replication factor would block the old broker's removal.
const GROWS_FOR: Duration = Duration::from_secs(15 * 60);
/// Pause between two checks of a topic.
const CHECK_PAUSE: Duration = Duration::from_secs(1);
/// Additional pause after a request has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Owns one task for each internal topic that this broker has created with too few replicas. The tasks end when this is dropped.
#[derive(Default)]
pub(crate) struct Growth(Mutex<BTreeMap<&'static str, Handle<()>>>);

impl Growth {
    /// Watches a topic that is about to be created with this replication factor, if it should get a higher one.
    pub fn begin(&self, controller: &Controller, replicas: InternalReplicas, factor: usize) {
        let image = controller.image();
        let is_new = image.topic_by_name(replicas.topic).is_none();
        let is_short = replicas.expects_brokers && factor < replicas.wanted;
        if is_new && is_short {
            let growing =
                task::spawn("growth of an internal topic", grow(controller.clone(), replicas, factor));
            self.0.lock().insert(replicas.topic, growing);
        }
    }
}

async fn grow(controller: Controller, replicas: InternalReplicas, first_factor: usize) {
    let name = replicas.topic;
    let until = clock::now() + GROWS_FOR;
    while clock::now() < until {
        task::idle(|| format!("further brokers for {name}"), clock::idle_for(CHECK_PAUSE)).await;
        let image = controller.image();
        let is_complete = image.topic_by_name(name).is_some_and(|topic| {
            topic.partitions().all(|(_, partition)| partition.replication_factor() >= replicas.wanted)
        });
        let outcome = if is_complete {
            raise_min_isr(&controller, replicas, first_factor).await
        } else {
            add_replicas(&controller, replicas, image).await
        };
        if let Err(failure) = outcome {
            warn!("{name} cannot be replicated to more brokers right now: {failure}");
            task::idle(|| format!("the next attempt to spread {name}"), clock::sleep(RETRY_PAUSE)).await;
        } else if is_complete {
            return;
        }
    }
}

async fn add_replicas(
    controller: &Controller,
    replicas: InternalReplicas,
    image: Arc<Image>,
) -> Result<(), Failure> {
    let factors = InternalFactors(vec![(replicas.topic, replicas.wanted)]);
    // A balance adds the replicas itself, and a removal changes them.
    if image.node_changes().is_under_way() || factors.short_topics(&image).is_empty() {
        return Ok(());
    }

    let layout = || Layout::of(&image, &Usage::default()).growing(&image, &factors);
    let moves: Vec<PartitionMove> = task::compute(true, || plan(&layout(), Objective::Repair).moves)
        .into_iter()
        .map(|planned| PartitionMove {
            topic: planned.topic,
            partition: planned.index,
            target: Some(planned.to),
        })
        .collect();
    if moves.is_empty() {
        return Ok(());
    }
    info!(
        "{} partitions of {} get additional replicas on brokers that started after the topic was created",
        moves.len(),
        replicas.topic
    );
    ask(controller, Request::Reassign { moves, may_change_factor: true }).await
}

/// Gives the topic the `min.insync.replicas` with which it would be created now.
async fn raise_min_isr(
    controller: &Controller,
    replicas: InternalReplicas,
    first_factor: usize,
) -> Result<(), Failure> {
    let min_isr = replicas.min_isr(replicas.wanted);
    if min_isr == replicas.min_isr(first_factor) {
        return Ok(());
    }

    let value = min_isr.map(|count| count.to_string());
    let edit = ConfigEdit { name: "min.insync.replicas".to_owned(), op: ConfigOp::Set, value };
    let target = ConfigTarget::Topic(replicas.topic.to_owned());
    let resources = vec![ResourceEdits { target, wanted: Wanted::Edited(vec![edit]) }];
    ask(controller, Request::AlterConfigs { resources, validate_only: false }).await
}

/// Sends a request to the controller. Also fails if one of the request's items fails.
async fn ask(controller: &Controller, request: Request) -> Result<(), Failure> {
    match controller.request(request, clock::now() + REQUEST_TIMEOUT).await? {
        Response::Items(results) => results.into_iter().collect(),
        _ => Ok(()),
    }
}
