//! Settings of the storage: directories, syncs, segments and retention. Most are defaults for the settings of topics;
//! `norn_core::metadata::TOPIC_CONFIGS` maps the names.

use norn_core::metadata::ConfigType::{Boolean, Int, List, Long, String};
use norn_core::metadata::{Allowed, CLEANUP_POLICY, ConfigDef};

use super::{dynamic, newly_dynamic, nullable, synonym, with_default};

const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 3_600_000;

pub(super) const STORAGE: [ConfigDef; 10] = [
    nullable("log.dirs", List, Allowed::Any, "Data directories, one for each disk, separated by commas.")
        .synonyms(&[synonym("log.dir", 1)]),
    with_default(
        "log.dir",
        List,
        "./norn-data",
        Allowed::Any,
        "Data directory if log.dirs is not set. Kafka's default is /tmp/kafka-logs.",
    ),
    nullable(
        "metadata.log.dir",
        String,
        Allowed::Any,
        "Data directory of a dedicated controller if neither log.dirs nor log.dir is set. Any other node \
         keeps the metadata log in the first directory of log.dirs.",
    ),
    with_default(
        "log.dir.min.free.bytes",
        Long,
        "268435456",
        Allowed::AtLeast(0),
        "Minimum free space on the volume of a data directory. Below it, in-sync replicas with space take \
         over as leaders. If there is no such replica, producers are rejected with KAFKA_STORAGE_ERROR, \
         while metadata, committed offsets and retention still work. Kafka writes until the disk is full, \
         and then stops. By default at most a tenth of the smallest such volume. Not a setting of Kafka.",
    ),
    with_default(
        "log.dir.stall.timeout.ms",
        Long,
        "10000",
        Allowed::AtLeast(1),
        "How long a disk operation of a partition may take. Then the disk counts as stalled: /healthz reports it, and another \
         in-sync replica becomes the leader. Not a setting of Kafka.",
    ),
    with_default(
        "log.dir.slow.factor",
        Int,
        "10",
        Allowed::AtLeast(0),
        "How many times slower than every other in-sync replica a replica may be at flushing records. A \
         replica that exceeds this factor and 20 ms for all of log.dir.stall.timeout.ms leaves the ISR and \
         gives up leadership, if min.insync.replicas and at least two replicas remain. 0: no limit. Not a \
         setting of Kafka.",
    ),
    with_default(
        "metadata.log.stall.timeout.ms",
        Long,
        "10000",
        Allowed::AtLeast(1),
        "Timeout for a write to the metadata log. After it, a node in a cluster resigns as the \
         controller, is fenced, and closes client connections until the write completes. If a partition in \
         the same directory is stalled too, the node closes them after a tenth of this time. Not a setting \
         of Kafka.",
    ),
    dynamic(with_default(
        "flush.mode",
        String,
        "sync",
        Allowed::OneOf(&["sync", "async"]),
        "When records are acknowledged: sync, after fdatasync; async, once they are in the page cache, as in Kafka. Not a \
         setting of Kafka.",
    )),
    with_default(
        "log.retention.check.interval.ms",
        Long,
        "300000",
        Allowed::AtLeast(1),
        "Interval between checks for segments that retention deletes. A lower retention or a full disk \
         starts a check at once.",
    ),
    dynamic(with_default(
        "log.segment.delete.delay.ms",
        Long,
        "60000",
        Allowed::AtLeast(0),
        "Delay before the files of a deleted segment are removed.",
    ))
    .without_effect("a deleted segment remains readable for current readers without a delay"),
];

pub(super) const LOG: [ConfigDef; 24] = [
    dynamic(
        nullable(
            "log.retention.ms",
            Long,
            Allowed::AtLeast(-1),
            "Age at which records are deleted. -1: never.",
        )
        .synonyms(&[synonym("log.retention.minutes", MINUTE_MS), synonym("log.retention.hours", HOUR_MS)]),
    ),
    nullable(
        "log.retention.minutes",
        Int,
        Allowed::AtLeast(-1),
        "Like log.retention.ms, in minutes. -1: never.",
    ),
    with_default(
        "log.retention.hours",
        Int,
        "168",
        Allowed::AtLeast(-1),
        "Like log.retention.ms, in hours. -1: never.",
    ),
    dynamic(with_default(
        "log.retention.bytes",
        Long,
        "-1",
        Allowed::AtLeast(-1),
        "Size of a partition above which its oldest segments are deleted. -1: unlimited.",
    )),
    dynamic(with_default(
        "log.segment.bytes",
        Int,
        "1073741824",
        Allowed::AtLeast(1_048_576),
        "Size of a segment at which a new one is started.",
    )),
    dynamic(
        nullable("log.roll.ms", Long, Allowed::AtLeast(1), "Age of a segment at which a new one is started.")
            .synonyms(&[synonym("log.roll.hours", HOUR_MS)]),
    ),
    with_default("log.roll.hours", Int, "168", Allowed::AtLeast(1), "Like log.roll.ms, in hours."),
    dynamic(
        nullable(
            "log.roll.jitter.ms",
            Long,
            Allowed::AtLeast(0),
            "Maximum random reduction of log.roll.ms, so that not all segments roll at the same time.",
        )
        .without_effect("segments roll without jitter")
        .synonyms(&[synonym("log.roll.jitter.hours", HOUR_MS)]),
    ),
    with_default(
        "log.roll.jitter.hours",
        Int,
        "0",
        Allowed::AtLeast(0),
        "Like log.roll.jitter.ms, in hours.",
    )
    .without_effect("segments roll without jitter"),
    dynamic(with_default(
        "log.index.interval.bytes",
        Int,
        "4096",
        Allowed::AtLeast(0),
        "Bytes of records between two index entries.",
    )),
    dynamic(with_default(
        "log.index.size.max.bytes",
        Int,
        "10485760",
        Allowed::AtLeast(4),
        "Maximum size of a segment's index.",
    )),
    dynamic(with_default(
        "log.cleanup.policy",
        List,
        "delete",
        Allowed::EachOf(&["delete", "compact"]),
        "How old records are removed: delete, by age and size; compact, keeping only the latest record \
         for each key.",
    ))
    .format(&CLEANUP_POLICY),
    dynamic(with_default(
        "log.message.timestamp.type",
        String,
        "CreateTime",
        Allowed::OneOf(&["CreateTime", "LogAppendTime"]),
        "Timestamp of a record: CreateTime, set by its producer; LogAppendTime, set by the broker.",
    )),
    dynamic(with_default(
        "log.message.timestamp.before.max.ms",
        Long,
        "9223372036854775807",
        Allowed::AtLeast(0),
        "How far a record's timestamp may be in the past.",
    )),
    dynamic(with_default(
        "log.message.timestamp.after.max.ms",
        Long,
        "3600000",
        Allowed::AtLeast(0),
        "How far a record's timestamp may be in the future.",
    )),
    dynamic(with_default(
        "message.max.bytes",
        Int,
        "1048588",
        Allowed::AtLeast(0),
        "Maximum size of a record batch after compression.",
    )),
    dynamic(with_default(
        "compression.type",
        String,
        "producer",
        Allowed::OneOf(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]),
        "Codec to which leaders convert produced batches; producer keeps each batch's codec.",
    )),
    newly_dynamic(with_default(
        "compression.gzip.level",
        Int,
        "-1",
        Allowed::BetweenOr(1, 9, -1),
        "Level for compression.type=gzip.",
    )),
    newly_dynamic(with_default(
        "compression.lz4.level",
        Int,
        "9",
        Allowed::Between(1, 17),
        "Level for compression.type=lz4.",
    )),
    newly_dynamic(with_default(
        "compression.zstd.level",
        Int,
        "3",
        Allowed::Between(-131_072, 22),
        "Level for compression.type=zstd.",
    )),
    dynamic(with_default(
        "log.preallocate",
        Boolean,
        "false",
        Allowed::Any,
        "Allocate the space of a segment when it is created.",
    ))
    .without_effect("Norn never preallocates segments"),
    dynamic(with_default(
        "log.flush.interval.messages",
        Long,
        "9223372036854775807",
        Allowed::AtLeast(1),
        "Records between two fsyncs. With flush.mode=sync, every record is fsynced before it is \
         acknowledged.",
    )),
    dynamic(
        nullable(
            "log.flush.interval.ms",
            Long,
            Allowed::AtLeast(0),
            "Time between two fsyncs. With flush.mode=sync, every record is fsynced before it is \
             acknowledged.",
        )
        .synonyms(&[synonym("log.flush.scheduler.interval.ms", 1)]),
    ),
    with_default(
        "log.flush.scheduler.interval.ms",
        Long,
        "9223372036854775807",
        Allowed::Any,
        "Like log.flush.interval.ms, if that is not set.",
    ),
];
