//! The task that reports blocked node removals in the shared status.
//!
//! Every node runs the task, but it is active only on the active broker with the lowest id. It cannot run on the controller,
//! because `norn cluster health` cannot query a dedicated controller. The task receives no messages, asks the brokers for their
//! disk usage, and ends with the broker.

use std::{collections::BTreeMap, sync::Arc};

use norn_core::{metadata::Image, nodes};
use norn_env::{
    clock::{self, Duration},
    task,
};
use norn_node::{controller::Controller, status::SharedStatus};

use super::{Meter, roster};

/// The time between two checks. Each costs a report from every broker, and a plan.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) async fn report_blocked_removals(
    controller: Controller,
    meter: Arc<Meter>,
    shared_status: Arc<SharedStatus>,
) {
    let mut images = controller.images();
    let node = controller.node();
    let is_due = |image: &Image| {
        image.node_changes().leaving().next().is_some() && image.lowest_active_broker() == Some(node)
    };
    loop {
        if !is_due(&controller.image()) {
            shared_status.set_blocked_removals(BTreeMap::new());
            let due = async { images.wait_for(|image| is_due(image)).await.is_ok() };
            if !task::idle(|| "a removal to check".into(), due).await {
                return;
            }
        }
        task::idle(|| "the next check of the removals".into(), clock::idle_for(CHECK_INTERVAL)).await;
        let usage = meter.usage(&controller).await;
        let image = controller.image();
        let roster = roster(&controller);
        let blocked = task::compute(true, || nodes::blocked_removals(&image, &roster, &usage));
        shared_status.set_blocked_removals(blocked);
    }
}
