//! The space that stray directories take on each disk.

use std::{
    fmt,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use futures::future::join_all;
use norn_env::{
    clock::{self, Duration},
    task,
};
use norn_log::dir::LogDir;
use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, gauge::ConstGauge},
};

/// How long a request for the metrics waits for the disks. A disk that takes longer keeps its previous value.
const MEASURE_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) struct StrayMetrics(Vec<DirStrays>);

struct DirStrays {
    dir: LogDir,
    bytes: AtomicU64,
}

impl StrayMetrics {
    pub fn new(dirs: &[LogDir]) -> StrayMetrics {
        let of_dir = |dir: &LogDir| DirStrays { dir: dir.clone(), bytes: AtomicU64::new(0) };
        StrayMetrics(dirs.iter().map(of_dir).collect())
    }

    pub async fn measure(&self) {
        let measured = join_all(self.0.iter().map(DirStrays::measure));
        let measured = clock::timeout_at(clock::now() + MEASURE_TIMEOUT, measured);
        let _may_time_out = task::wait(|| "the sizes of stray directories".into(), measured).await;
    }

    pub fn encode(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let help = "Bytes in stray directories, which the broker neither uses nor deletes";
        let mut family = encoder.encode_descriptor("norn_log_stray_bytes", help, None, MetricType::Gauge)?;
        for strays in &self.0 {
            let path = strays.dir.disk().root().display().to_string();
            let labels = [("log_directory", path.as_str())];
            ConstGauge::new(strays.bytes.load(Relaxed) as i64).encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}

impl DirStrays {
    async fn measure(&self) {
        if let Ok(bytes) = self.dir.stray_bytes().await {
            self.bytes.store(bytes, Relaxed);
        }
    }
}
