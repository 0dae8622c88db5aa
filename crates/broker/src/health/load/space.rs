//! The space of each data directory: the size of its volume, the free part, and the part that stray directories take.

use std::fmt;

use futures::future::join_all;
use norn_env::{
    clock::{self, Duration},
    disk::Space,
    task,
};
use norn_log::dir::LogDir;
use norn_partition::data_dirs::DirHealth;
use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, gauge::ConstGauge},
};

/// How long a request for the metrics waits for the sizes of stray directories. A slower disk keeps its previous value.
const MEASURE_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) struct SpaceMetrics(Vec<DirSpace>);

struct DirSpace {
    dir: LogDir,
    health: DirHealth,
}

impl SpaceMetrics {
    pub fn new(dirs: &[LogDir], health: &[DirHealth]) -> SpaceMetrics {
        let of_dir =
            |(dir, health): (&LogDir, &DirHealth)| DirSpace { dir: dir.clone(), health: health.clone() };
        SpaceMetrics(dirs.iter().zip(health).map(of_dir).collect())
    }

    pub async fn measure(&self) {
        let measured = join_all(self.0.iter().map(|space| space.dir.measure_strays()));
        let measured = clock::timeout_at(clock::now() + MEASURE_TIMEOUT, measured);
        let _may_time_out = task::wait(|| "the sizes of stray directories".into(), measured).await;
    }

    pub fn encode(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let mut gauge = |name: &str, help: &str, value: fn(&DirSpace) -> Option<u64>| {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for space in &self.0 {
                let Some(bytes) = value(space) else { continue };
                let labels = [("log_directory", space.health.root())];
                ConstGauge::new(i64::try_from(bytes).unwrap_or(i64::MAX))
                    .encode(family.encode_family(&labels)?)?;
            }
            Ok::<(), fmt::Error>(())
        };
        let help = "Bytes that the broker can still write to the volume of a log directory";
        gauge("norn_log_directory_free_bytes", help, |space| space.volume().map(|volume| volume.usable))?;
        let help = "Size of the volume of a log directory";
        gauge("norn_log_directory_total_bytes", help, |space| space.volume().map(|volume| volume.total))?;
        let help = "Bytes in stray directories, which the broker neither uses nor deletes";
        gauge("norn_log_stray_bytes", help, |space| Some(space.dir.stray_bytes()))
    }
}

impl DirSpace {
    /// Without a measurement the series are absent, since 0 would mean a full disk.
    fn volume(&self) -> Option<Space> {
        self.health.volume()
    }
}
