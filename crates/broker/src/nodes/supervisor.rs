//! The task that continues removals and balances, and repairs the placement. Every node runs it, but it is active only while its
//! node leads the quorum.
//!
//! - It owns the [`Mover`], and drops it when the term ends.
//! - It has no queue: it watches the metadata image.
//! - It sends to the controller and to the quorum, and asks the brokers for their usage.
//! - It ends with the broker.

use std::sync::Arc;

use norn_core::{
    controller::{Failure, NodeRequest, Request, Response},
    metadata::Image,
    nodes::{self, MinIsrChange, Mover, Objective, Step},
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
/// The number of partitions from which reading them all may take longer than a millisecond.
const MANY_PARTITIONS: usize = 5_000;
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

/// Works whenever there is a removal, a balance or a repair. Returns false once the quorum has ended.
async fn work(controller: &Controller, meter: &Meter) -> bool {
    let mut mover = Mover::default();
    let mut images = controller.images();
    loop {
        images.mark_unchanged();
        if has_work(&mut mover, &controller.image()) {
            // These run concurrently, because a rejected change of the voters takes seconds.
            select! {
                () = move_replicas(controller, meter, &mut mover) => {}
                () = end_nodes(controller) => {}
            }
        } else if task::idle(|| "a removal, a balance or a repair".into(), images.changed()).await.is_err() {
            return false;
        }
    }
}

fn has_work(mover: &mut Mover, image: &Image) -> bool {
    task::compute(image.partition_totals().all >= MANY_PARTITIONS, || mover.has_work(image, clock::now()))
}

/// Plans and begins moves until there is no more work.
async fn move_replicas(controller: &Controller, meter: &Meter, mover: &mut Mover) {
    let mut images = controller.images();
    let mut obstacles = Warnings::default();
    let mut failures = Warnings::default();
    let watched_task = WatchedTask::new("node changes");
    while has_work(mover, &controller.image()) {
        watched_task.due_in(TICK);
        if mover.needs_plan(&controller.image(), clock::now()) {
            let usage = meter.usage(controller).await;
            let image = controller.image();
            task::compute(true, || mover.update_plan(&image, &usage, clock::now()));
            obstacles.set(nodes::obstacles(&image, mover.stranded()));
        }

        let image = images.borrow_and_update().clone();
        let outcome = if let Some(change) = mover.next_min_isr(&image, clock::now()) {
            let outcome = ask(controller, change.request()).await;
            let MinIsrChange { topic, replicas } = change;
            outcome.inspect(|()| {
                info!("min.insync.replicas of {topic} is now {replicas}, since no broker states its min.isr");
            })
        } else if let Some(request) = mover.next_request(&image, clock::now()) {
            prepare(controller, &image, &request).await;
            let outcome = ask(controller, Request::ChangeNodes(request.clone())).await;
            outcome.inspect_err(|_| mover.request_failed(&request, &controller.image()))
        } else {
            next_image(&mut images).await;
            continue;
        };
        let failed = outcome.err().map(|failure| format!("cannot reassign replicas right now: {failure}"));
        failures.retry_after(failed.into_iter().collect()).await;
    }
}

/// Logs the request, and elects the preferred leaders if it ends a balance.
async fn prepare(controller: &Controller, image: &Image, request: &NodeRequest) {
    match request {
        NodeRequest::Move { moves } if Objective::of(image) == Objective::Repair => {
            norn_env::sometimes!("a repair move begins");
            info!("repairing the placement of {} partitions", moves.len());
        }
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
            return ask(controller, Request::ChangeNodes(request)).await;
        }
    };
    Ok(controller.change_members(change, clock::now() + STEP_TIMEOUT).await?)
}

/// Sends a request to the controller. Also fails if one of the request's items fails.
async fn ask(controller: &Controller, request: Request) -> Result<(), Failure> {
    match controller.request(request, clock::now() + STEP_TIMEOUT).await? {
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
    task::idle(|| "progress of the planned moves".into(), next).await;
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
            task::idle(|| "the next attempt of the planned moves".into(), clock::sleep(RETRY_PAUSE)).await;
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
