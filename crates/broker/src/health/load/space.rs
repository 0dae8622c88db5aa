//! The space of each data directory: the size of its volume, the free part, and the part that stray directories take.

use std::fmt;

use futures::future::join_all;
use norn_env::{
    clock::{self, Duration},
    disk::Space,
    sync::Mutex,
    task,
};
use norn_log::dir::LogDir;
use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, gauge::ConstGauge},
};

/// How long a request for the metrics waits for the disks. A disk that takes longer keeps its previous values.
const MEASURE_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) struct SpaceMetrics(Vec<DirSpace>);

struct DirSpace {
    dir: LogDir,
    /// `None` before the first measurement and after a failed one. The series are absent then, since 0 would mean a full disk.
    volume: Mutex<Option<Space>>,
}

impl SpaceMetrics {
    pub fn new(dirs: &[LogDir]) -> SpaceMetrics {
        let of_dir = |dir: &LogDir| DirSpace { dir: dir.clone(), volume: Mutex::default() };
        SpaceMetrics(dirs.iter().map(of_dir).collect())
    }

    pub async fn measure(&self) {
        let measured = join_all(self.0.iter().map(DirSpace::measure));
        let measured = clock::timeout_at(clock::now() + MEASURE_TIMEOUT, measured);
        let _may_time_out = task::wait(|| "the space of the data directories".into(), measured).await;
    }

    pub fn encode(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let mut gauge = |name: &str, help: &str, value: fn(&DirSpace) -> Option<u64>| {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for space in &self.0 {
                let Some(bytes) = value(space) else { continue };
                let path = space.dir.disk().root().display().to_string();
                let labels = [("log_directory", path.as_str())];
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
    fn volume(&self) -> Option<Space> {
        *self.volume.lock()
    }

    async fn measure(&self) {
        let volume = self.dir.disk().space().await;
        *self.volume.lock() = volume.ok();
        self.dir.measure_strays().await;
    }
}
