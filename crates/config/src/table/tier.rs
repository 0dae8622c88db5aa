//! The object store of tiered storage, and how a broker uses it.

use norn_core::metadata::ConfigType::{Boolean, Int, Long, String};
use norn_core::metadata::{Allowed, ConfigDef};
use norn_core::throttle::UNLIMITED;

use super::{dynamic, newly_dynamic, nullable, with_default};

/// The allowed buffer sizes. A `Budget` can track at most 4 GiB.
const BUFFER_BYTES: Allowed = Allowed::Between(1024, u32::MAX as i64);

pub(super) const STORE: [ConfigDef; 21] = [
    newly_dynamic(with_default(
        "remote.fetch.max.wait.ms",
        Int,
        "500",
        Allowed::AtLeast(1),
        "How long a Fetch waits for tiered records, even beyond its own limit.",
    )),
    newly_dynamic(with_default(
        "remote.list.offsets.request.timeout.ms",
        Long,
        "5000",
        Allowed::AtLeast(1),
        "How long ListOffsets waits for the object store, up to 25 s.",
    )),
    dynamic(with_default(
        "log.local.retention.bytes",
        Long,
        "-2",
        Allowed::AtLeast(-2),
        "Default of local.retention.bytes: how much of a tiered partition stays on the disks; -2 uses retention.bytes.",
    )),
    dynamic(with_default(
        "log.local.retention.ms",
        Long,
        "-2",
        Allowed::AtLeast(-2),
        "Default of local.retention.ms: how long records of a tiered topic stay on the disks; -2 uses retention.ms.",
    )),
    with_default(
        "remote.log.storage.system.enable",
        Boolean,
        "true",
        Allowed::Any,
        "Whether topics may switch on remote.storage.enable. Kafka's default is false.",
    ),
    nullable(
        "remote.log.storage.url",
        String,
        Allowed::Any,
        "The object store, the same for all nodes: file:///DIRECTORY, s3://BUCKET, gs://BUCKET or az://CONTAINER, with an optional folder. \
         Its endpoint and credentials are settings that begin with rsm.config. The default is .remote in the first of log.dirs, which \
         suits only a single node. Not a setting of Kafka.",
    ),
    with_default(
        "remote.log.storage.timeout.ms",
        Long,
        "60000",
        Allowed::Between(1, 3_600_000),
        "Timeout for one request to the object store, including retries. A large request gets this time \
         again for each 32 MiB. Not a setting of Kafka.",
    ),
    with_default(
        "remote.log.copy.interval.ms",
        Long,
        "900000",
        Allowed::AtLeast(1),
        "How long records that do not fill an object wait before they are uploaded to the object store. Not a setting of Kafka.",
    ),
    with_default(
        "remote.log.manager.task.interval.ms",
        Long,
        "30000",
        Allowed::AtLeast(1),
        "Minimum time between two manifests of a tiered partition, unless remote.log.copy.interval.ms is \
         shorter. Also the interval between checks of the object store.",
    ),
    nullable(
        "remote.log.delete.delay.ms",
        Long,
        Allowed::AtLeast(0),
        "How long deleted records stay in the object store, where `norn tier restore` can recover them. \
         The default is a day, and 0 without remote.log.storage.url. Not a setting of Kafka.",
    ),
    with_default(
        "remote.log.delete.unfenced.enable",
        Boolean,
        "false",
        Allowed::Any,
        "Whether records are deleted from an object store without conditional puts. Two clones of a cluster that start at the same \
         moment can both own such a store. Not a setting of Kafka.",
    ),
    dynamic(with_default(
        "remote.log.startup.wait.ms",
        Long,
        "-1",
        Allowed::AtLeast(-1),
        "How long tiered partitions reject records after a restart of all brokers, while the object store \
         has not responded; -1 is no limit. Not a setting of Kafka.",
    )),
    with_default(
        "remote.log.cache.bytes",
        Long,
        "268435456",
        Allowed::AtLeast(1024),
        "Memory for caching the records that consumers read from the object store. Not a setting of Kafka.",
    ),
    with_default(
        "remote.log.copy.buffer.bytes",
        Long,
        "134217728",
        BUFFER_BYTES,
        "Memory for records that are being uploaded to the object store. Not a setting of Kafka.",
    ),
    dynamic(with_default(
        "remote.log.manager.copy.max.bytes.per.second",
        Long,
        UNLIMITED,
        Allowed::AtLeast(1),
        "Maximum bytes per second that this broker copies to the object store.",
    )),
    dynamic(with_default(
        "remote.log.manager.fetch.max.bytes.per.second",
        Long,
        UNLIMITED,
        Allowed::AtLeast(1),
        "Maximum record bytes per second that this broker reads from the object store.",
    )),
    dynamic(with_default(
        "follower.fetch.last.tiered.offset.enable",
        Boolean,
        "false",
        Allowed::Any,
        "Whether a reassignment of a tiered partition copies only the records that are not yet in the object store. All replicas then delete their local copies of the older records.",
    )),
    with_default(
        "internal.remote.log.object.bytes",
        Long,
        "33554432",
        Allowed::Between(1, 1 << 30),
        "Bytes of records that fill an object.",
    )
    .hidden(),
    with_default(
        "internal.remote.log.chunk.bytes",
        Long,
        "1048576",
        Allowed::Between(1, 1 << 30),
        "Bytes of an object that are loaded and verified together.",
    )
    .hidden(),
    with_default(
        "internal.remote.log.sweep.interval.ms",
        Long,
        "86400000",
        Allowed::AtLeast(1),
        "Interval between a leader's scans for orphaned objects, which no manifest references.",
    )
    .hidden(),
    with_default(
        "internal.remote.log.deletion.grace.ms",
        Long,
        "3600000",
        Allowed::AtLeast(1),
        "How long the folder of a deleted topic must stay empty before the topic is forgotten.",
    )
    .hidden(),
];
