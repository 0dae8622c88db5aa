//! The task that continues removals and balances. Every node runs it, but it is active only while its node leads the quorum.
//!
//! - It owns the [`Mover`], and drops it when the term or the work ends.
//! - It has no queue: it watches the metadata image.
//! - It sends to the controller and to the quorum, and asks the brokers for their usage.
//! - It ends with the broker.

use std::sync::Arc;

use norn_core::{
    controller::{Failure, NodeRequest, Request, Response},
    metadata::Image,
    nodes::{self, Layout, Mover, Step},
};
use norn_env::{
    clock::{self, Duration},
    select, task,
    watched_task::WatchedTask,
};
use norn_node::controller::Controller;
use norn_partition::handover;
use norn_protocol::types::NodeId;
use norn_quorum::{Change, Status};
use tokio::sync::watch;
use tracing::{info, warn};

use super::{Meter, roster};

/// The longest pause between two checks. Time, free space and members change without a new image.
const TICK: Duration = Duration::from_millis(200);
/// The timeout of one step. The quorum needs a few seconds to determine that a change is unsafe.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after a step has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(crate) async fn supervise(controller: Controller, meter: Arc<Meter>) {
    while_leading(controller.node(), controller.quorum_status(), || work(&controller, &meter)).await;
}

/// Repeats `work` while `node` leads the quorum, and cancels it at the end of each term. Ends when `work` returns false, or with
/// the quorum.
async fn while_leading<F: Future<Output = bool>>(
    node: NodeId,
    mut status: watch::Receiver<Status>,
    work: impl Fn() -> F,
) {
    let own = Some(node.0 as u64);
    loop {
        let elected =
            async { status.wait_for(|status| status.leader == own).await.map(|status| status.term) };
        let Ok(term) = task::idle(|| "this node to lead the quorum".into(), elected).await else { return };
        // The end of the term is checked first, so that a former controller does not continue a step after its process was
        // paused.
        let deposed =
            async { status.wait_for(|status| status.leader != own || status.term != term).await.is_ok() };
        let is_running = select! {
            is_running = task::idle(|| "the end of the controller's term".into(), deposed) => is_running,
            is_running = work() => is_running,
        };
        if !is_running {
            return;
        }
    }
}

/// Waits for a removal or a balance, and works until there is none. Returns false if the quorum has ended.
async fn work(controller: &Controller, meter: &Meter) -> bool {
    let mut images = controller.images();
    let begun = async { images.wait_for(|image| image.node_changes().is_under_way()).await.is_ok() };
    if !task::idle(|| "a removal or a balance".into(), begun).await {
        return false;
    }
    let ended = async { images.wait_for(|image| !image.node_changes().is_under_way()).await.is_ok() };
    // These run concurrently, because a rejected change of the voters takes seconds.
    select! {
        is_running = task::idle(|| "the end of removals and balances".into(), ended) => is_running,
        () = move_replicas(controller, meter) => true,
        () = end_nodes(controller) => true,
    }
}

async fn move_replicas(controller: &Controller, meter: &Meter) {
    let mut mover = Mover::default();
    let mut images = controller.images();
    let mut obstacles = Warnings::default();
    let mut failures = Warnings::default();
    let watched_task = WatchedTask::new("node changes");
    loop {
        watched_task.due_in(TICK);
        if mover.needs_plan(&controller.image(), clock::now()) {
            let usage = meter.usage(controller).await;
            let image = controller.image();
            let layout = || Layout::of(&image, &usage).growing(&image, &meter.internal_factors);
            task::compute(true, || mover.update_plan(layout(), &image, clock::now()));
            obstacles.set(nodes::obstacles(&image, mover.stranded()));
        }

        let image = images.borrow_and_update().clone();
        let Some(request) = mover.next_request(&image, clock::now()) else {
            next_image(&mut images).await;
            continue;
        };
        match &request {
            NodeRequest::TakeBack { partitions } => {
                warn!(
                    "cancelling {} reassignments, because they are waiting for brokers that are down",
                    partitions.len()
                );
            }
            NodeRequest::EndBalance { .. } => {
                handover::elect_all_preferred(controller).await;
                info!("the replicas are balanced");
            }
            _ => {}
        }

        let failure = ask(controller, request).await.err();
        failures
            .retry_after(
                failure
                    .map(|failure| format!("cannot reassign replicas right now: {failure}"))
                    .into_iter()
                    .collect::<Vec<_>>(),
            )
            .await;
    }
}

async fn end_nodes(controller: &Controller) {
    let mut failures = Warnings::default();
    let mut images = controller.images();
    let watched_task = WatchedTask::new("node changes");
    loop {
        watched_task.due_in(TICK);
        images.mark_unchanged();
        let due = || nodes::next_steps(&controller.image(), &roster(controller));
        let mut failed = vec![];
        for step in due() {
            // Earlier steps may have taken long, so this step may no longer be due.
            if due().contains(&step) {
                let node = step.0;
                if let Err(failure) = take_step(controller, node, step.1).await {
                    failed.push(format!("the removal of node {node} is blocked: {failure}"));
                }
            }
        }
        failures.retry_after(failed).await;
        next_image(&mut images).await;
    }
}

async fn take_step(controller: &Controller, node: NodeId, step: Step) -> Result<(), Failure> {
    let change = match step {
        Step::Demote => Change::Demote(node.0 as u64),
        Step::EndMembership => Change::End(node.0 as u64),
        Step::Ask(request) => {
            if matches!(request, NodeRequest::Complete { .. }) {
                info!("node {node} has left the cluster");
            }
            return ask(controller, request).await;
        }
    };
    Ok(controller.change_members(change, clock::now() + STEP_TIMEOUT).await?)
}

/// Sends a request to the controller. Also fails if one of the request's moves fails.
async fn ask(controller: &Controller, request: NodeRequest) -> Result<(), Failure> {
    match controller.request(Request::ChangeNodes(request), clock::now() + STEP_TIMEOUT).await? {
        Response::Items(results) => results.into_iter().collect(),
        _ => Ok(()),
    }
}

async fn next_image(images: &mut watch::Receiver<Arc<Image>>) {
    let tick = clock::now() + TICK;
    let next = async {
        if let Ok(Err(_)) = clock::wait_until(tick, images.changed()).await {
            clock::idle_until(tick).await;
        }
    };
    task::idle(|| "progress of a removal or a balance".into(), next).await;
}

/// Logs each warning once, for as long as it holds.
#[derive(Default)]
struct Warnings(Vec<String>);

impl Warnings {
    fn set(&mut self, present: Vec<String>) {
        for text in present.iter().filter(|text| !self.0.contains(text)) {
            warn!("{text}");
        }
        self.0 = present;
    }

    /// Logs the failures, and pauses, if anything has failed.
    async fn retry_after(&mut self, failed: Vec<String>) {
        self.set(failed);
        if !self.0.is_empty() {
            task::idle(|| "the next attempt of a removal or a balance".into(), clock::sleep(RETRY_PAUSE))
                .await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, future::pending, pin::pin};

    use futures::poll;

    use super::*;

    #[test]
    fn a_reelected_controller_does_not_continue_the_work_of_its_former_term() {
        norn_env::testing::run(|| async {
            let (statuses, status) = watch::channel(Status::default());
            let starts = Cell::new(0);
            let work = || async {
                starts.update(|count| count + 1);
                pending().await
            };
            let mut supervising = pin!(while_leading(NodeId(1), status, work));

            // A paused process does not see that another node has led in term 2.
            for (term, expected_starts) in [(1, 1), (1, 1), (3, 2)] {
                statuses.send_replace(Status { term, leader: Some(1), ..Status::default() });
                assert!(poll!(&mut supervising).is_pending());
                assert_eq!(starts.get(), expected_starts, "term {term}");
            }
        });
    }
}
