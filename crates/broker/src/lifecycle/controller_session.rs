//! This broker's session with the controller (Kafka's `BrokerLifecycleManager`).
//!
//! One task sends heartbeats. It also asks the controller to unfence this broker: at the end of startup, and whenever the broker
//! was fenced, such as after a pause of the whole process. When the feature level rises to 9, the task adds the broker's settings
//! to its registration. The task ends when another process has registered with this node id, or when its handle is dropped.

use futures::{FutureExt, future::BoxFuture};
use norn_core::{
    controller::{Registration, Request},
    metadata::FeatureLevel,
};
use norn_env::{
    clock::{self, Duration},
    select, task,
    watched_task::WatchedTask,
};
use norn_node::controller::{Controller, RequestError};
use tokio::sync::watch;
use tracing::warn;

/// How long one request to unfence the broker may take.
const UNFENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause after a failed request.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Keeps the session alive. The broker is unfenced only when `can_serve` is true, that is, when clients can connect, and not
/// once it shuts down. `registration` also has the settings that need feature level 9.
pub(crate) async fn run(
    controller: Controller,
    heartbeat_interval: Duration,
    mut can_serve: watch::Receiver<bool>,
    registration: Registration,
) {
    let mut images = controller.images();
    let mut unfencing: Option<BoxFuture<'static, ()>> = None;
    let mut completion = registration.completion(controller.broker_epoch());
    let mut completing: Option<BoxFuture<'static, ()>> = None;
    let mut heartbeat = clock::now();
    let watched_task = WatchedTask::new("heartbeats");
    loop {
        watched_task.due_at(Some(heartbeat));
        let registered = images
            .borrow_and_update()
            .broker(controller.node())
            .map(|broker| (broker.epoch, broker.fenced && !broker.shutting_down));
        let Some((epoch, fenced)) = registered else { return };
        if epoch != controller.broker_epoch() {
            return;
        }
        if fenced && *can_serve.borrow_and_update() && unfencing.is_none() {
            norn_env::sometimes!("broker asks to be unfenced");
            unfencing = Some(unfence(controller.clone()).boxed());
        }
        if completion.is_some() && can_complete(&controller) {
            completing = completion.take().map(|request| complete(controller.clone(), request).boxed());
        }
        select! {
            _ = clock::idle_until(heartbeat) => {
                heartbeat = clock::now() + heartbeat_interval;
                controller.heartbeat();
            }
            _ = finished(&mut unfencing), if unfencing.is_some() => unfencing = None,
            _ = finished(&mut completing), if completing.is_some() => completing = None,
            changed = can_serve.changed() => {
                if changed.is_err() {
                    return;
                }
            }
            changed = task::idle(|| "a new metadata image".into(), images.changed()) => {
                if changed.is_err() {
                    return;
                }
            }
        }
    }
}

async fn finished(request: &mut Option<BoxFuture<'static, ()>>) {
    match request {
        Some(request) => request.await,
        None => std::future::pending().await,
    }
}

/// Sends one request to unfence this broker. Pauses if it fails.
async fn unfence(controller: Controller) {
    let node = controller.node();
    let broker_epoch = controller.broker_epoch();
    let request = Request::UnfenceBroker { node, broker_epoch };
    if let Err(error) = controller.request(request, clock::now() + UNFENCE_TIMEOUT).await {
        warn!("this broker is still fenced and leads no partitions; retrying the unfence request: {error}");
        task::wait(|| "the next request to unfence this broker".into(), clock::sleep(RETRY_PAUSE)).await;
    }
}

/// Returns whether the feature level has risen to 9 since this broker has registered.
fn can_complete(controller: &Controller) -> bool {
    let image = controller.image();
    image.has_level(FeatureLevel::SAFE_DEFAULTS)
        && image.broker(controller.node()).is_some_and(|broker| broker.authorization.is_none())
}

/// Sends the `request` that completes this broker's registration. Repeats it until the controller has answered.
async fn complete(controller: Controller, request: Request) {
    if let Err(RequestError::Failed(failure)) = controller.request_until_answered(request).await {
        warn!("the other brokers ignore this broker's authorizer and retention settings: {failure}");
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;
    use norn_config::Config;
    use norn_core::metadata::FeatureRange;
    use norn_env::disk::Disk;
    use norn_node::{
        controller::{self, ControllerSetup, MetadataMachine, PublishedMetadata},
        rpc::Calls,
    };
    use norn_quorum::QuorumConfig;
    use tokio::sync::mpsc;
    use uuid::Uuid;

    use super::*;
    use crate::lifecycle::recovery::controller_config;

    #[test]
    fn the_session_ends_when_another_process_registers_with_the_node_id() {
        norn_env::testing::run(|| async {
            let dir = tempfile::tempdir().unwrap();
            let config = controller_config(&Config::from_layers(vec![]).unwrap().0);
            let node = config.node;
            let (machine, PublishedMetadata { image, state }) = MetadataMachine::new(FeatureLevel::HIGHEST);
            let quorum_config = QuorumConfig::new(node.0 as u64, Uuid::from_u128(7));
            let disk = Disk::open(dir.path()).unwrap();
            let (quorum, _quorum_task) = norn_quorum::start(quorum_config, disk, machine).await.unwrap();

            let successor = Uuid::from_u128(2);
            let reports = mpsc::channel(1);
            let setup = ControllerSetup {
                config,
                incarnation: successor,
                quorum: quorum.clone(),
                state,
                reports,
                remote: None,
            };
            let (sender, _controller_task) = controller::start(setup);
            let form = Request::FormCluster { cluster_id: "c".to_owned(), feature_level: 8 };
            sender.request_until_answered(form).await.unwrap();
            let register = |incarnation| {
                let features = FeatureRange { min: 1, max: 8 };
                let registration = Registration { node, incarnation, features, ..Registration::default() };
                let calls = Calls::new(node, incarnation, None);
                Controller::register(quorum.clone(), sender.clone(), calls, image.clone(), registration)
            };

            let former = register(Uuid::from_u128(1)).await.unwrap();
            let (_can_serve, serving) = watch::channel(false);
            let mut session = pin!(run(former, Duration::from_secs(60), serving, Registration::default()));
            assert!(poll!(&mut session).is_pending());

            register(successor).await.unwrap();
            assert!(poll!(&mut session).is_ready());
        });
    }
}
