//! The topic settings of Kafka 4 (`LogConfig`, `ServerTopicConfigSynonyms`) and Norn's own `flush.mode`.

use super::config_def::Allowed::{Any, AtLeast, Between, BetweenOr, EachOf, OneOf};
use super::config_def::ConfigType::{Boolean, Double, Int, List, Long, String};
use super::config_def::{Allowed, ConfigDef, ConfigTable, ConfigType, Synonym, UpdateMode};
use super::config_formats::{CLEANUP_POLICY, THROTTLED_REPLICAS};

const fn topic(
    name: &'static str,
    kind: ConfigType,
    default: &'static str,
    allowed: Allowed,
    synonyms: &'static [Synonym],
    doc: &'static str,
) -> ConfigDef {
    ConfigDef::new(name, kind, Some(default), doc)
        .allowed(allowed)
        .synonyms(synonyms)
        .update(UpdateMode::Dynamic)
}

/// A broker's setting in the same unit.
const fn same(name: &'static str) -> Synonym {
    Synonym { name, factor: 1 }
}

/// A broker's setting in minutes.
const fn minutes(name: &'static str) -> Synonym {
    Synonym { name, factor: 60_000 }
}

/// A broker's setting in hours.
const fn hours(name: &'static str) -> Synonym {
    Synonym { name, factor: 3_600_000 }
}

/// Every setting that a topic can have, by name.
pub const TOPIC_CONFIGS: ConfigTable = ConfigTable { what: "topic", defs: DEFS };

const DEFS: &[ConfigDef] = &[
    topic(
        "cleanup.policy",
        List,
        "delete",
        EachOf(&["compact", "delete"]),
        &[same("log.cleanup.policy")],
        "The policy for old segments: `delete` removes them at the retention limits, `compact` keeps the \
         last record of each key.",
    )
    .format(&CLEANUP_POLICY),
    topic(
        "compression.gzip.level",
        Int,
        "-1",
        BetweenOr(1, 9, -1),
        &[same("compression.gzip.level")],
        "The level for compression.type=gzip.",
    ),
    topic(
        "compression.lz4.level",
        Int,
        "9",
        Between(1, 17),
        &[same("compression.lz4.level")],
        "The level for compression.type=lz4. As in Kafka, 9 is the fastest.",
    ),
    topic(
        "compression.type",
        String,
        "producer",
        OneOf(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]),
        &[same("compression.type")],
        "The codec to which the leader converts produced batches; `producer` keeps each batch's codec.",
    ),
    topic(
        "compression.zstd.level",
        Int,
        "3",
        Between(-131_072, 22),
        &[same("compression.zstd.level")],
        "The level for compression.type=zstd.",
    ),
    topic(
        "delete.retention.ms",
        Long,
        "86400000",
        AtLeast(0),
        &[same("log.cleaner.delete.retention.ms")],
        "How long a compacted topic keeps tombstones after all its replicas have compacted past them.",
    ),
    topic(
        "file.delete.delay.ms",
        Long,
        "60000",
        AtLeast(0),
        &[same("log.segment.delete.delay.ms")],
        "How long a deleted segment's file stays on the disk.",
    )
    .without_effect("a deleted segment remains readable for current readers without a delay"),
    topic(
        "flush.messages",
        Long,
        "9223372036854775807",
        AtLeast(1),
        &[same("log.flush.interval.messages")],
        "In Kafka, the number of records between fsyncs. With any value but the default, Norn fsyncs \
         each record, as with flush.mode=sync.",
    ),
    topic(
        "flush.mode",
        String,
        "sync",
        OneOf(&["sync", "async"]),
        &[same("flush.mode")],
        "Specific to Norn: when an append counts as durable. `sync`: after fdatasync; `async`: once \
         written to the page cache, as in Kafka.",
    ),
    topic(
        "flush.ms",
        Long,
        "9223372036854775807",
        AtLeast(0),
        &[same("log.flush.interval.ms"), same("log.flush.scheduler.interval.ms")],
        "In Kafka, the time between fsyncs. With any value but the default, Norn fsyncs each record, as \
         with flush.mode=sync.",
    ),
    topic(
        "follower.replication.throttled.replicas",
        List,
        "",
        Any,
        &[],
        "Replicas that follower.replication.throttled.rate limits while they are not in sync, as partition:broker pairs, or `*`.",
    )
    .format(&THROTTLED_REPLICAS),
    topic(
        "index.interval.bytes",
        Int,
        "4096",
        AtLeast(0),
        &[same("log.index.interval.bytes")],
        "The approximate number of log bytes between two index entries.",
    ),
    ConfigDef::new(
        "internal.segment.bytes",
        Int,
        None,
        "The size of a segment file, which may be below the minimum of segment.bytes. For tests.",
    )
    .allowed(AtLeast(256))
    .hidden(),
    topic(
        "leader.replication.throttled.replicas",
        List,
        "",
        Any,
        &[],
        "Replicas that leader.replication.throttled.rate limits while they lead, as partition:broker pairs, or `*`.",
    )
    .format(&THROTTLED_REPLICAS),
    topic(
        "local.retention.bytes",
        Long,
        "-2",
        AtLeast(-2),
        &[same("log.local.retention.bytes")],
        "The number of bytes per partition that a tiered topic keeps on the local disk; -2 uses \
         retention.bytes.",
    ),
    topic(
        "local.retention.ms",
        Long,
        "-2",
        AtLeast(-2),
        &[same("log.local.retention.ms")],
        "How long a tiered topic keeps records on the local disk; -2 uses retention.ms.",
    ),
    topic(
        "max.compaction.lag.ms",
        Long,
        "9223372036854775807",
        AtLeast(1),
        &[same("log.cleaner.max.compaction.lag.ms")],
        "The maximum time for which a record may remain uncompacted.",
    ),
    topic(
        "max.message.bytes",
        Int,
        "1048588",
        AtLeast(0),
        &[same("message.max.bytes")],
        "The maximum size of a record batch, both as sent and as stored.",
    ),
    topic(
        "message.timestamp.after.max.ms",
        Long,
        "3600000",
        AtLeast(0),
        &[same("log.message.timestamp.after.max.ms")],
        "How far a record's timestamp may be ahead of the broker's clock.",
    ),
    topic(
        "message.timestamp.before.max.ms",
        Long,
        "9223372036854775807",
        AtLeast(0),
        &[same("log.message.timestamp.before.max.ms")],
        "How far a record's timestamp may be behind the broker's clock.",
    ),
    topic(
        "message.timestamp.type",
        String,
        "CreateTime",
        OneOf(&["CreateTime", "LogAppendTime"]),
        &[same("log.message.timestamp.type")],
        "Whether the producer or the broker sets the timestamps of records.",
    ),
    topic(
        "min.cleanable.dirty.ratio",
        Double,
        "0.5",
        Between(0, 1),
        &[same("log.cleaner.min.cleanable.ratio")],
        "The fraction of the log that must be uncompacted before compaction starts.",
    ),
    topic(
        "min.compaction.lag.ms",
        Long,
        "0",
        AtLeast(0),
        &[same("log.cleaner.min.compaction.lag.ms")],
        "The minimum time for which a record remains uncompacted.",
    ),
    topic(
        "min.insync.replicas",
        Int,
        "1",
        AtLeast(1),
        &[same("min.insync.replicas")],
        "The number of replicas that must be in sync for acks=all to succeed, capped at the replication \
         factor.",
    ),
    topic(
        "preallocate",
        Boolean,
        "false",
        Any,
        &[same("log.preallocate")],
        "Whether a new segment file is preallocated at its full size.",
    )
    .without_effect("segments are never preallocated"),
    topic(
        "remote.log.copy.disable",
        Boolean,
        "false",
        Any,
        &[],
        "Whether a tiered topic stops copying records to the remote storage.",
    ),
    topic(
        "remote.log.delete.on.disable",
        Boolean,
        "false",
        Any,
        &[],
        "Allows remote.storage.enable=false for a tiered topic, which deletes its records in the remote storage.",
    ),
    topic(
        "remote.storage.enable",
        Boolean,
        "false",
        Any,
        &[],
        "Whether the topic is tiered: its records are copied to the remote storage.",
    ),
    topic(
        "retention.bytes",
        Long,
        "-1",
        Any,
        &[same("log.retention.bytes")],
        "How large a partition may grow before its oldest segments are deleted; negative: no \
         limit. An active segment beyond this size is closed early.",
    ),
    topic(
        "retention.ms",
        Long,
        "604800000",
        AtLeast(-1),
        &[same("log.retention.ms"), minutes("log.retention.minutes"), hours("log.retention.hours")],
        "How long records are kept; -1: no limit.",
    ),
    topic(
        "segment.bytes",
        Int,
        "1073741824",
        AtLeast(1_048_576),
        &[same("log.segment.bytes")],
        "The size at which the log rolls to a new segment file.",
    ),
    topic(
        "segment.index.bytes",
        Int,
        "10485760",
        AtLeast(4),
        &[same("log.index.size.max.bytes")],
        "The maximum size of a segment's offset index.",
    ),
    topic(
        "segment.jitter.ms",
        Long,
        "0",
        AtLeast(0),
        &[same("log.roll.jitter.ms"), hours("log.roll.jitter.hours")],
        "The maximum random jitter that is subtracted from segment.ms, so that segments do not all roll \
         at once.",
    )
    .without_effect("segments roll without jitter"),
    topic(
        "segment.ms",
        Long,
        "604800000",
        AtLeast(1),
        &[same("log.roll.ms"), hours("log.roll.hours")],
        "The age at which the log rolls to a new segment file, even if the current one is not full.",
    ),
    topic(
        "unclean.leader.election.enable",
        Boolean,
        "false",
        Any,
        &[same("unclean.leader.election.enable")],
        "Whether an out-of-sync replica may become leader when no in-sync replica is left. This can lose \
         records.",
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_sorted_and_its_defaults_are_allowed() {
        assert!(DEFS.is_sorted_by(|a, b| a.name < b.name));
        for def in DEFS {
            if let Some(default) = def.default {
                assert_eq!(def.check(default), Ok(()), "{}", def.name);
            }
        }
    }
}
