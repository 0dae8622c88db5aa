//! Connects the commands of tiered storage with the group coordinators.

use std::sync::Arc;

use futures::FutureExt;
use norn_config::Config;
use norn_coordinators::coordinator::Coordinators;
use norn_tier::{TierAdmin, TierGroups};

use super::partitions::Partitions;
use crate::api::TopicCreator;

pub(super) fn assemble(
    config: &Config,
    partitions: &Partitions,
    coordinators: &Arc<Coordinators>,
) -> Arc<TierAdmin> {
    let Partitions { service, shared_status, tier_context, .. } = partitions;
    let creator =
        TopicCreator::new(service.controller.clone(), service.tables.clone(), config, shared_status.clone());
    let for_offsets = Arc::new(creator);
    let for_shares = for_offsets.clone();
    Arc::new(TierAdmin::new(TierGroups {
        context: tier_context.clone(),
        coordinators: coordinators.clone(),
        create_offsets_topic: Box::new(move |deadline| {
            let creator = for_offsets.clone();
            async move { creator.create_offsets_topic(deadline).await }.boxed()
        }),
        create_share_topic: Box::new(move |deadline| {
            let creator = for_shares.clone();
            async move { creator.prepare_share_topic(deadline).await }.boxed()
        }),
    }))
}
