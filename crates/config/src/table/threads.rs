//! The thread settings. Their defaults depend on the number of cores, so the table has no defaults for them.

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
        "Read threads per data directory. Each directory has as many fsync threads, and half as many \
         write threads. Also the number of batches that the node decompresses concurrently. The default is \
         half of the cores, and at least 8.",
    ),
    nullable(
        "num.replica.fetchers",
        Int,
        COUNT,
        "Number of replication connections from this broker to each other broker, each with a task at \
         both ends. More than 16 count as 16. The default is half of num.network.threads, from 2 to 8.",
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

/// Returns whether this is a thread setting. Invalid values of these settings are ignored, so that a file that worked with
/// version 0.2 still works.
pub(crate) fn is_count(name: &str) -> bool {
    THREADS.iter().any(|setting| setting.name == name)
}
