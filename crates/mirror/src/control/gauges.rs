//! The metrics of each mirror as a whole. Only its supervisor's broker has these series.

use std::{fmt, sync::Arc};

use norn_core::{
    metadata::{Image, Mirrored},
    mirror::acceptance,
};
use norn_env::clock;
use norn_node::status::{MirrorHealth, SharedStatus};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, gauge::ConstGauge},
};
use tokio::sync::watch;

type Measure = fn(&MirrorHealth, &[&Mirrored]) -> i64;

const GAUGES: [(&str, &str, Measure); 8] = [
    ("norn_mirror_topics", "Topics that the mirror is copying", |_, topics| {
        topics.iter().filter(|topic| topic.is_copying()).count() as i64
    }),
    (
        "norn_mirror_halted_topics",
        "Topics that the mirror has halted because the source no longer continues the copied log",
        |_, topics| topics.iter().filter_map(|topic| topic.halt()).count() as i64,
    ),
    (
        "norn_mirror_behind_seconds",
        "Replication delay: the mirror has all records that its source had this many seconds ago",
        |health, _| health.caught_up_at_ms.map_or(0, |at| clock::wall_ms().saturating_sub(at).max(0) / 1000),
    ),
    (
        "norn_mirror_last_contact_seconds",
        "Seconds since the source last answered the mirror's supervisor",
        |health, _| clock::now().saturating_duration_since(health.contact_at).as_secs() as i64,
    ),
    (
        "norn_mirror_sync_failing",
        "1 while topics, settings, offsets or ACLs of the source cannot be copied",
        |health, _| health.is_failing.into(),
    ),
    (
        "norn_mirror_skipped_groups",
        "Groups whose offsets are not copied, because they have members or committed offsets in this cluster",
        |health, _| health.skipped_groups as i64,
    ),
    (
        "norn_mirror_late_offsets",
        "Offsets appended at the source after the planned promotion of their topics",
        |health, _| health.late_offsets.try_into().unwrap_or(i64::MAX),
    ),
    (
        "norn_mirror_lasting_warnings",
        "Mirror warnings that appear in the health report, such as group offsets that are held back",
        |health, _| health.lasting_warnings as i64,
    ),
];

#[derive(Debug)]
pub struct MirrorGauges {
    pub shared_status: Arc<SharedStatus>,
    pub images: watch::Receiver<Arc<Image>>,
}

impl Collector for MirrorGauges {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let image = self.images.borrow().clone();
        let mirrors = self.shared_status.mirrors.borrow().clone();
        let origins = |name: &String| {
            image.topics_of_mirror(name).into_iter().map(|(_, origin)| origin).collect::<Vec<_>>()
        };
        let origins: Vec<_> = mirrors.keys().map(origins).collect();
        for (name, help, measure) in GAUGES {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for ((mirror, health), origins) in mirrors.iter().zip(&origins) {
                ConstGauge::new(measure(health, origins))
                    .encode(family.encode_family(&[("mirror", mirror.as_str())])?)?;
            }
        }

        let help = "Incompatibilities with the source that block a planned promotion until they are accepted";
        let mut family =
            encoder.encode_descriptor("norn_mirror_unaccepted_differences", help, None, MetricType::Gauge)?;
        for (mirror, health) in &mirrors {
            let count = acceptance::open(&image, mirror, &health.incompatibilities).len();
            ConstGauge::new(count as i64).encode(family.encode_family(&[("mirror", mirror.as_str())])?)?;
        }
        Ok(())
    }
}
