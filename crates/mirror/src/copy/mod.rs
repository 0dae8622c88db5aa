//! Copies the records of the mirrored partitions that this broker leads.
//!
//! Each mirror has one `copier`, which owns a `cursor` for each partition. All operations that may block run concurrently with
//! the copier: `leaders` reads the source's metadata, `exchange` and `check` talk to one of its brokers, and `local` to a
//! partition here.
//!
//! # Design
//!
//! A separate checkpoint of the mirror's progress could disagree with the log after a truncation or an
//! election. So the log is the only state. Replication needs the local leader epoch in each batch, and the
//! source's epoch goes into the base sequence, or into a marker's coordinator epoch. It is thus replicated
//! and truncated with its records. Each cursor takes these steps:
//!
//! 1. Locate: read the log end and the source's epoch from the last batch. If that batch is corrupt, wait
//!    while another replica may repair it.
//! 2. Check: OffsetForLeaderEpoch must confirm that epoch up to the log end. If the source starts beyond the
//!    log end, empty batches fill the gap.
//! 3. Fetch: each request names the source's topic id and leader epoch, so a new leader or a recreated topic
//!    forces another check.
//! 4. Append: the cursor advances without waiting for the result.
//!
//! An append can race with an election, a promotion or the failure of an earlier append. The partition
//! therefore accepts it only in the expected leader epoch, at the expected log end, and while the topic is
//! mirrored. A rejected append sends the cursor back to step 1.
//!
//! An empty response is never taken for a gap, since a source that throttles the mirror also sends one. A
//! partition that got records moves to the end of the next request, so one backlog cannot starve the others.
//! Fetched records count against `mirror.buffer.bytes` until they are committed.

mod check;
mod copier;
mod cursor;
mod exchange;
mod failure;
mod in_flight;
mod leaders;
mod local;
mod pace;
mod progress;

use std::{collections::BTreeMap, sync::Arc};

use norn_config::Config;
use norn_env::{
    budget::Budget,
    clock::Duration,
    task::{self, Handle},
};
use norn_node::{controller::Controller, metrics::Metrics};
use norn_partition::partition::PartitionTable;
pub(crate) use progress::Copying;
use tokio::sync::watch;
use uuid::Uuid;

use super::source::Sources;

/// The state that the copiers of a node share.
struct Node {
    controller: Controller,
    partitions: watch::Receiver<Arc<PartitionTable>>,
    sources: Sources,
    /// The memory budget for records, held from the first byte of their response until they are committed.
    budget: Budget,
    sync_interval: Duration,
    copying: Arc<Copying>,
    metrics: Arc<Metrics>,
}

/// Starts the task that keeps a copier running for each mirror in the image. The copiers end with it.
pub fn start(
    config: &Config,
    controller: Controller,
    partitions: watch::Receiver<Arc<PartitionTable>>,
    sources: Sources,
    copying: Arc<Copying>,
    metrics: Arc<Metrics>,
) -> Handle<()> {
    let settings = config.mirror();
    let budget = Budget::new("the memory of mirrors", settings.buffer_bytes);
    let node = Node {
        controller,
        partitions,
        sources,
        budget,
        sync_interval: settings.sync_interval,
        copying,
        metrics,
    };
    task::spawn("copiers of mirrors", run(Arc::new(node)))
}

async fn run(node: Arc<Node>) {
    let mut images = node.controller.images();
    let mut copiers: BTreeMap<(Uuid, Option<String>), Handle<()>> = BTreeMap::new();
    loop {
        let mirrors: Vec<_> = images.borrow_and_update().mirrors().cloned().collect();
        node.sources.forget_deleted(|name| mirrors.iter().any(|mirror| mirror.name == name));
        let mut former = std::mem::take(&mut copiers);
        for mirror in mirrors {
            // Another address needs other connections.
            let key = (mirror.id, mirror.options.from.clone());
            let start = || {
                task::spawn(format!("copier of mirror {}", mirror.name), copier::run(node.clone(), mirror))
            };
            let copier = former.remove(&key).unwrap_or_else(start);
            copiers.insert(key, copier);
        }
        drop(former);
        if task::idle(|| "a change of the mirrors".into(), images.changed()).await.is_err() {
            return;
        }
    }
}
