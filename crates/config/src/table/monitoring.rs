//! The settings of metrics.

use norn_core::metadata::ConfigType::Int;
use norn_core::metadata::{Allowed, ConfigDef};

use super::with_default;

pub(super) const METRICS: [ConfigDef; 1] = [with_default(
    "metrics.series.max",
    Int,
    "1000",
    Allowed::AtLeast(0),
    "Maximum number of topics, partitions or consumer groups with their own series in one metric. The \
     rest are summed under the label (other). Not a setting of Kafka.",
)];
