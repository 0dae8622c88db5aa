//! Settings of compaction. Four of them are defaults for topic settings.

use norn_core::metadata::ConfigType::{Boolean, Double, Int, Long};
use norn_core::metadata::{Allowed, ConfigDef};

use super::{dynamic, with_default};

pub(super) const CLEANER: [ConfigDef; 11] = [
    dynamic(with_default(
        "log.cleaner.enable",
        Boolean,
        "true",
        Allowed::Any,
        "Whether this broker compacts logs. If disabled, the other replicas of its partitions keep their tombstones.",
    )),
    dynamic(with_default(
        "log.cleaner.backoff.ms",
        Long,
        "15000",
        Allowed::AtLeast(0),
        "Interval between checks of all compacted logs, at least 10 ms. A log is also checked when it closes a segment.",
    )),
    dynamic(with_default(
        "log.cleaner.dedupe.buffer.size",
        Long,
        "134217728",
        Allowed::AtLeast(1),
        "Memory for the key maps of running compaction passes, divided among the data directories. A log with more keys than fit takes several passes.",
    )),
    dynamic(with_default(
        "log.cleaner.io.buffer.load.factor",
        Double,
        "0.9",
        Allowed::Between(0, 1),
        "The share of log.cleaner.dedupe.buffer.size that keys may fill.",
    )),
    dynamic(with_default(
        "log.cleaner.io.buffer.size",
        Int,
        "524288",
        Allowed::AtLeast(0),
        "Bytes that a compaction pass reads at a time, unless a batch is larger.",
    )),
    dynamic(with_default(
        "log.cleaner.io.max.bytes.per.second",
        Double,
        "1.7976931348623157E308",
        Allowed::AtLeast(1),
        "Maximum bytes per second that all compaction passes on this broker read and write together.",
    )),
    dynamic(with_default(
        "log.cleaner.threads",
        Int,
        "1",
        Allowed::AtLeast(0),
        "Number of concurrent compaction passes.",
    ))
    .without_effect("each data directory runs one pass for internal topics, and one for all others"),
    dynamic(with_default(
        "log.cleaner.delete.retention.ms",
        Long,
        "86400000",
        Allowed::AtLeast(0),
        "How long a tombstone stays after all replicas have compacted past it.",
    )),
    dynamic(with_default(
        "log.cleaner.min.cleanable.ratio",
        Double,
        "0.5",
        Allowed::Between(0, 1),
        "The uncompacted share of a log above which compaction starts.",
    )),
    dynamic(with_default(
        "log.cleaner.min.compaction.lag.ms",
        Long,
        "0",
        Allowed::AtLeast(0),
        "Age below which a record is not compacted.",
    )),
    dynamic(with_default(
        "log.cleaner.max.compaction.lag.ms",
        Long,
        "9223372036854775807",
        Allowed::AtLeast(1),
        "Age at which a record is compacted, regardless of the log's dirty ratio.",
    )),
];
