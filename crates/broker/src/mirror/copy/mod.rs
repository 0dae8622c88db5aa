//! Copies the records of the mirrored partitions that this broker leads.
//!
//! Each mirror has one `copier`, which owns a `cursor` for each partition. All that may wait runs beside it: `leaders` reads the source's
//! metadata, `exchange` and `check` talk to one of its brokers, and `local` to a partition here.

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

use norn_env::{
    budget::Budget,
    clock::Duration,
    task::{self, Handle},
};
pub(crate) use progress::Copying;
use tokio::sync::watch;
use uuid::Uuid;

use super::source::Sources;
use crate::{config::Config, controller::Controller, metrics::Metrics, partition::PartitionTable};

/// What the copiers of a node share.
struct Node {
    controller: Controller,
    partitions: watch::Receiver<Arc<PartitionTable>>,
    sources: Sources,
    /// For records from the first byte of their response until they are committed.
    budget: Budget,
    sync_interval: Duration,
    copying: Arc<Copying>,
    metrics: Arc<Metrics>,
}

/// Starts the task that keeps a copier running for each mirror in the image. The copiers end with it.
pub(crate) fn start(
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
