//! Starts the coordinators of groups, transactions and share-partitions.

use std::sync::Arc;

use futures::future::join3;
use norn_config::Config;
use norn_coordinators::{
    coordinator::CoordinatorManager,
    groups::GroupContext,
    share::state::{ShareContext, ShareCoordinators, ShareMachine},
    transactions::{ProducerIds, TxnContext, TxnCoordinators, TxnMachine},
};
use norn_core::{
    group::{self, CleanupLimits, ConsumerConfig, GroupConfig, share::ShareConfig},
    txn::TxnConfig,
};
use norn_env::{clock::Duration, task::Shutdown};
use norn_node::{component::Component, rpc::ShareCall};
use norn_protocol::types::ProducerEpoch;

use super::partitions::Partitions;

/// The coordinator handles that request handlers use.
pub(super) struct Coordination {
    pub transactions: Arc<TxnCoordinators>,
    pub producer_ids: Arc<ProducerIds>,
}

/// Starts one component that runs the managers of all kinds of coordinators. `stopping` is signaled when the broker stops
/// serving clients.
pub(super) fn start(
    config: &Config,
    partitions: &Partitions,
    stopping: &Shutdown,
) -> (Component<()>, Coordination) {
    let Partitions { service: local, shared_status, metrics, .. } = partitions;
    let controller = &local.controller;
    let producer_ids = Arc::new(ProducerIds::start(controller.clone()));
    let timeout_max = config.transactions.max_timeout;
    let id_expiration = config.transactions.id_expiration;
    let context = Arc::new(TxnContext {
        config: TxnConfig {
            timeout_max,
            id_expiration,
            first_epoch: ProducerEpoch(config.transactions.first_epoch),
        },
        controller: controller.clone(),
        producer_ids: producer_ids.clone(),
        metrics: metrics.clone(),
    });
    let (txn_manager, coordinators) =
        CoordinatorManager::<TxnMachine>::new(local, shared_status, stopping, context);
    let context = Arc::new(GroupContext::new(group_config(config), controller.clone(), metrics.clone()));
    let (group_manager, groups) =
        CoordinatorManager::<group::Coordinator>::new(local, shared_status, stopping, context);
    let transactions = Arc::new(TxnCoordinators {
        coordinators,
        groups: Arc::new(groups),
        partitions: local.tables.clone(),
        controller: controller.clone(),
    });
    let context = ShareContext { controller: controller.clone(), metrics: metrics.clone() };
    let (share_manager, coordinators) =
        CoordinatorManager::<ShareMachine>::new(local, shared_status, stopping, context);
    let shares = Arc::new(ShareCoordinators { coordinators, controller: controller.clone() });
    let service = controller.calls().serve::<ShareCall>(shares);
    let managers = Component::spawn("coordinator manager", |shutdown| async move {
        let groups = group_manager.run(shutdown.clone());
        let transactions = txn_manager.run(shutdown.clone());
        join3(groups, transactions, share_manager.run(shutdown)).await;
        drop(service);
    });
    (managers, Coordination { transactions, producer_ids })
}

fn group_config(config: &Config) -> GroupConfig {
    let groups = &config.groups;
    let offsets = &config.offsets;
    let protocols = &config.group_protocols;
    let millis = |duration: Duration| i32::try_from(duration.as_millis()).unwrap_or(i32::MAX);
    GroupConfig {
        initial_rebalance_delay: groups.initial_rebalance_delay,
        session_timeout_ms_min: millis(groups.min_session_timeout),
        session_timeout_ms_max: millis(groups.max_session_timeout),
        members_max: groups.max_size,
        offset_metadata_len_max: offsets.metadata_max_bytes,
        offsets_retention: offsets.retention,
        retention_check_interval: offsets.retention_check_interval,
        append_timeout: offsets.commit_timeout,
        // Each coordinator takes the actual limit from its partition.
        batch_bytes_max: usize::MAX,
        cleanup: CleanupLimits::default(),
        defaults: protocols.defaults,
        consumer: ConsumerConfig {
            members_max: protocols.consumer_max_size,
            assignors: protocols.consumer_assignors.clone(),
            migration: protocols.migration,
        },
        share: ShareConfig {
            members_max: config.group_protocols.share_max_size,
            retry_pause_max: config.group_protocols.share_initialize_retry,
            write_timeout: config.group_protocols.share_state.write_timeout,
        },
    }
}
