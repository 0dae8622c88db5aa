//! The settings of threads. Their defaults follow the cores, so the table has none.

use norn_core::metadata::ConfigType::Int;
use norn_core::metadata::{Allowed, ConfigDef};

use super::nullable;

const COUNT: Allowed = Allowed::Between(1, 1024);

pub(super) const THREADS: [ConfigDef; 5] = [
    nullable(
        "num.network.threads",
        Int,
        COUNT,
        "Threads that serve connections, requests and replication. The default is half of the cores.",
    ),
    nullable(
        "num.io.threads",
        Int,
        COUNT,
        "Threads of each data directory for reads, and as many for syncs; writes get half as many. Also the batches that the node \
         decompresses at once. The default is half of the cores, and at least 8.",
    ),
    nullable(
        "num.replica.fetchers",
        Int,
        COUNT,
        "Connections on which this broker sends records to each other one, each with a task at both ends. More than 16 count as 16. The \
         default is half of num.network.threads, from 2 to 8. Below feature level 5 there is one.",
    ),
    nullable(
        "num.recovery.threads.per.data.dir",
        Int,
        COUNT,
        "Threads of each data directory that open logs. Fewer than 4 count as 4, since they mostly wait for the disk. The default is a \
         quarter of the cores.",
    ),
    nullable(
        "background.threads",
        Int,
        COUNT,
        "Threads of each data directory that create, remove and close files. The default is a quarter of the cores, and at least 8.",
    ),
];

/// Whether this is a setting of threads. An invalid value of one is ignored: a file that starts version 0.2 must start this one.
pub(in crate::config) fn is_count(name: &str) -> bool {
    THREADS.iter().any(|setting| setting.name == name)
}
