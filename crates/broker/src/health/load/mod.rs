//! Metrics of the load on this broker: by topic, partition, consumer group and disk. All are measured when they are requested, so
//! without scrapes they cost only a few counter updates.

mod consumer_lag;
mod group_lags;
mod groups;
mod open_files;
mod series;
mod space;
mod syncs;
mod topics;

use std::{
    fmt,
    sync::{Arc, Weak},
};

use norn_config::Config;
use norn_coordinators::coordinator::Coordinators;
use norn_log::dir::LogDir;
use norn_node::{controller::Controller, metrics::Metrics};
use norn_partition::{
    data_dirs::DirHealth,
    partition::{PartitionTable, Traffic},
};
use prometheus_client::{collector::Collector, encoding::DescriptorEncoder};
use tokio::sync::watch;

pub use self::topics::TopicLoad;
use self::{
    consumer_lag::ConsumerLag, group_lags::GroupLags, groups::GroupCounts, open_files::OpenFileMetrics,
    space::SpaceMetrics, syncs::SyncMetrics, topics::TopicMetrics,
};

/// The load on this broker's topics and groups.
#[derive(Debug, Default)]
pub struct LoadSnapshot {
    pub topics: TopicLoad,
    /// The numbers of groups that this broker coordinates, by type and state.
    pub groups: groups::Counts,
    pub lags: GroupLags,
}

impl LoadSnapshot {
    pub(super) fn encode(&self, encoder: &mut DescriptorEncoder, total: &Traffic) -> fmt::Result {
        self.topics.encode(encoder, total)?;
        groups::encode(encoder, &self.groups)?;
        self.lags.encode(encoder)
    }
}

/// The sources of the load metrics. The broker owns them, since the metrics outlive it and must not keep its logs open.
pub(crate) struct Load {
    topics: TopicMetrics,
    lag: ConsumerLag,
    files: OpenFileMetrics,
    space: SpaceMetrics,
    groups: GroupCounts,
}

impl Load {
    pub fn register(
        metrics: &Metrics,
        config: &Config,
        controller: Controller,
        tables: watch::Receiver<Arc<PartitionTable>>,
        groups: Arc<Coordinators>,
        dirs: &[LogDir],
        dir_health: &[DirHealth],
    ) -> Arc<Load> {
        let series_max = config.values().value("metrics.series.max").and_then(|max| max.trim().parse().ok());
        let series_max: usize = series_max.unwrap_or_default();
        let topics = TopicMetrics::new(tables, series_max);
        let lag = ConsumerLag::new(controller, groups.clone(), series_max);
        let load = Arc::new(Load {
            topics,
            lag,
            files: OpenFileMetrics::new(dirs),
            space: SpaceMetrics::new(dirs, dir_health),
            groups: GroupCounts::new(groups),
        });
        metrics.register_collector(LoadCollector(Arc::downgrade(&load)));
        metrics.register_collector(SyncMetrics::new(dirs));
        load
    }

    /// Refreshes the metrics that require disk access, or requests to other tasks and nodes.
    pub async fn measure(&self) {
        futures::future::join3(self.lag.measure(), self.groups.measure(), self.space.measure()).await;
    }

    /// Returns the current load of the topics, and the groups as of the last measurement.
    pub fn snapshot(&self) -> LoadSnapshot {
        LoadSnapshot { topics: self.topics.snapshot(), groups: self.groups.latest(), lags: self.lag.latest() }
    }
}

/// Encodes the metrics of the disks, which are not part of a snapshot.
#[derive(Debug)]
struct LoadCollector(Weak<Load>);

impl Collector for LoadCollector {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let Some(load) = self.0.upgrade() else { return Ok(()) };
        load.files.encode(&mut encoder)?;
        load.space.encode(&mut encoder)
    }
}
