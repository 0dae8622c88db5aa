//! Connects the mirror supervisors to the components that they use.

use std::sync::Arc;

use futures::FutureExt;
use norn_config::Config;
use norn_coordinators::coordinator::Coordinators;
use norn_core::controller::ControllerConfig;
use norn_env::task::{self, Handle};
use norn_mirror::{
    control::{MirrorGauges, Mirrors, supervise},
    source::Sources,
};
use norn_node::rpc::MirrorCall;

use super::{partitions::Partitions, recovery::controller_config};
use crate::api::TopicCreator;

pub(super) fn assemble(
    config: &Config,
    partitions: &Partitions,
    coordinators: &Arc<Coordinators>,
) -> Arc<Mirrors> {
    let Partitions { service, shared_status, metrics, .. } = partitions;
    let controller = service.controller.clone();
    metrics.register_collector(MirrorGauges {
        shared_status: shared_status.clone(),
        images: controller.images(),
    });
    let creator = Arc::new(TopicCreator::new(
        controller.clone(),
        service.tables.clone(),
        config,
        shared_status.clone(),
    ));
    let for_shares = creator.clone();
    Arc::new(Mirrors {
        controller,
        // A default replication factor derived from the number of dedicated controllers may exceed the number of brokers.
        config: ControllerConfig {
            caps_default_replicas: config.derives_default_replicas(),
            ..controller_config(config)
        },
        sources: Sources::new(config),
        copying: Arc::default(),
        partitions: service.clone(),
        coordinators: coordinators.clone(),
        create_offsets_topic: Box::new(move |deadline| {
            let creator = creator.clone();
            // The creator reports its failure, and the next round tries again.
            async move {
                let _ = creator.create_offsets_topic(deadline).await;
            }
            .boxed()
        }),
        create_share_topic: Box::new(move |deadline| {
            let creator = for_shares.clone();
            async move {
                let _ = creator.prepare_share_topic(deadline).await;
            }
            .boxed()
        }),
        group_protocols: config.group_protocols.clone(),
        shared_status: shared_status.clone(),
        interval: config.mirror().sync_interval,
        mailboxes: Default::default(),
        reserved_log: Default::default(),
    })
}

/// Supervises mirrors and answers the calls about them, until the result is dropped.
pub(super) fn start(mirrors: &Arc<Mirrors>) -> Handle<()> {
    let service = mirrors.controller.calls().serve::<MirrorCall>(mirrors.clone());
    let supervising = supervise(mirrors.clone());
    task::spawn("supervisors of mirrors", async move {
        supervising.await;
        drop(service);
    })
}
