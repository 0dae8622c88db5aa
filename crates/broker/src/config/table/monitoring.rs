//! The settings of metrics.

use norn_core::metadata::ConfigType::Int;
use norn_core::metadata::{Allowed, ConfigDef};

use super::with_default;

pub(super) const METRICS: [ConfigDef; 1] = [with_default(
    "metrics.series.max",
    Int,
    "1000",
    Allowed::AtLeast(0),
    "Most topics, partitions or consumer groups that one metric names in its labels. The others are added up as (other). Not a setting \
     of Kafka.",
)];
