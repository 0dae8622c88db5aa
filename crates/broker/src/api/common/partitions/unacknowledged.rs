//! Lets a connection's later requests see the records that it has produced with `acks=0`.
//!
//! In Kafka, a leader without followers in its ISR advances the high watermark as it appends. Here that waits for the fsync. A
//! Produce with `acks=0` does not wait for the fsync, or the disk's latency would limit its rate. So the next other request does.

use std::collections::BTreeSet;

use norn_env::{clock, stall::Work, sync::Mutex, task};
use norn_partition::partition::{Partition, View, awaits_partition};
use norn_protocol::types::PartitionId;

use crate::api::{Context, REQUEST_TIMEOUT, Replicas};

/// The partitions to which a connection has produced with `acks=0` since its last other request.
#[derive(Default)]
pub(crate) struct Unacknowledged(Mutex<BTreeSet<PartitionId>>);

impl Unacknowledged {
    pub fn add<'a>(&self, partitions: impl Iterator<Item = &'a Partition>, replicas: &Replicas) {
        let mut ids = self.0.lock();
        let before = ids.len();
        ids.extend(partitions.map(Partition::id));
        if ids.len() == before {
            return;
        }

        // Topics may come and go while a connection sends nothing but Produce requests.
        let table = replicas.table();
        if ids.len() > 2 * table.open_count() {
            ids.retain(|id| table.find(*id).is_some());
        }
    }

    /// Waits until the appended records are readable, in the partitions that need no follower for that. The wait ends when a
    /// Produce with `acks=1` would have failed.
    pub async fn until_readable(&self, ctx: &Context) {
        let ids = std::mem::take(&mut *self.0.lock());
        let deadline = clock::now() + REQUEST_TIMEOUT;
        for id in ids {
            let Ok(partition) = ctx.replicas.table().get(id) else { continue };
            let View { epoch, log_end, high_watermark, .. } = *partition.view();
            if high_watermark >= log_end || !commits_alone(ctx, id) {
                continue;
            }

            let readable = partition.wait_for_view(|view| {
                let is_deposed = view.unavailable.is_some() || view.epoch != epoch;
                if is_deposed || view.high_watermark >= log_end { Some(()) } else { None }
            });
            let name = || format!("the records with acks=0 in {}-{}", partition.topic(), partition.index());
            let work = Work::new("commit records without acknowledgement", awaits_partition(id));
            if task::wait(name, work.timeout_at(deadline, readable)).await.is_err() {
                return;
            }
        }
    }
}

/// Returns whether the leader's own disk is enough to advance the high watermark.
fn commits_alone(ctx: &Context, id: PartitionId) -> bool {
    let image = ctx.controller.image();
    let Some(topic) = image.topic(id.topic) else { return false };
    let Some(partition) = topic.partition(id.index) else { return false };
    let needs_one = || ctx.effective_config.topic_config(&image, topic).min_insync_replicas == 1;
    partition.isr.len() == 1 && (partition.replicas.len() == 1 || needs_one())
}
