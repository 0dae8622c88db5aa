//! Lets a starting broker wait until its partitions are open, and later until they lead. Clients are served only after that, so
//! that they get no avoidable errors.

use std::sync::Arc;

use norn_core::metadata::{self, Image};
use norn_env::{
    clock::{self, Duration},
    select, task,
};
use norn_protocol::types::{NodeId, TopicId};
use tokio::sync::watch;
use tracing::warn;

use crate::partition::{Partition, PartitionTable, View};

/// The timeout of each of the two waits. Clients reach slower partitions by retrying.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until all partitions that the latest image places on this node are open or offline.
pub async fn wait_until_all_open(
    images: watch::Receiver<Arc<Image>>,
    node: NodeId,
    mut partitions: watch::Receiver<Arc<PartitionTable>>,
) {
    // A topic that is deleted meanwhile changes both the image and the table.
    let opening = partitions.wait_for(|table| {
        table.open_count() + table.offline_count() >= images.borrow().replicas_on(node).all
    });
    let opening = clock::timeout_at(clock::now() + TIMEOUT, opening);
    if task::wait(|| "the partitions to open".into(), opening).await.is_err() {
        warn!(
            "some partitions are still being opened after {TIMEOUT:?}; the broker starts serving the others"
        );
    }
}

/// Waits until this node leads all partitions whose leader it is in the image. Does not wait for offline ones.
pub async fn wait_until_led(image: &Image, node: NodeId, partitions: &PartitionTable) {
    let leading = clock::timeout_at(clock::now() + TIMEOUT, all_lead(image, node, partitions));
    if task::wait(|| "the partitions to lead".into(), leading).await.is_err() {
        warn!(
            "some partitions have not become leaders after {TIMEOUT:?}; the broker starts serving the others"
        );
    }
}

async fn all_lead(image: &Image, node: NodeId, partitions: &PartitionTable) {
    for topic in image.topics() {
        for (index, assigned) in topic.partitions().filter(|(_, assigned)| assigned.leader == Some(node)) {
            // A partition that is not in the table is offline, or still being opened after the timeout.
            let Ok(partition) = partitions.resolve(None, topic.id, index.0) else { continue };
            wait_until_leads(&partition, assigned).await;
        }
    }
}

/// Waits until this node leads all partitions of these topics whose leader it is in the latest image, or until they are deleted.
pub(in crate::partition) async fn wait_until_topics_led(
    mut images: watch::Receiver<Arc<Image>>,
    node: NodeId,
    mut partitions: watch::Receiver<Arc<PartitionTable>>,
    topics: impl IntoIterator<Item = TopicId>,
) {
    let image = images.borrow().clone();
    for topic in topics.into_iter().filter_map(|id| image.topic(id)) {
        for (index, assigned) in topic.partitions().filter(|(_, assigned)| assigned.leader == Some(node)) {
            let open = partitions.wait_for(|table| table.is_open_or_offline(topic.id, index.0));
            // A topic that is deleted soon enough never changes the table.
            let deleted = images.wait_for(|image| image.topic(topic.id).is_none());
            let table = select! {
                open = open => open.ok().map(|table| table.clone()),
                _ = deleted => {
                    norn_env::sometimes!("rare: topic is deleted before its leader has opened it");
                    None
                }
            };
            let Some(table) = table else { break };
            if let Ok(partition) = table.resolve(None, topic.id, index.0) {
                wait_until_leads(&partition, assigned).await;
            }
        }
    }
}

async fn wait_until_leads(partition: &Partition, assigned: &metadata::Partition) {
    // Most partitions lead already, and need not be watched.
    if !leads_or_is_offline(&partition.view(), assigned) {
        let leads = |view: &View| if leads_or_is_offline(view, assigned) { Some(()) } else { None };
        partition.wait_for_view(leads).await;
    }
}

fn leads_or_is_offline(view: &View, assigned: &metadata::Partition) -> bool {
    view.epoch >= assigned.leader_epoch || view.is_offline()
}
