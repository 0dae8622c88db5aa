//! Consumer groups (KIP-848), share groups (KIP-932), and the topic that stores the state of share groups.

use norn_core::metadata::ConfigType::{Int, List, Short, String};
use norn_core::metadata::{Allowed, ConfigDef};

use super::with_default;

const fn positive(name: &'static str, default: &'static str, doc: &'static str) -> ConfigDef {
    with_default(name, Int, default, Allowed::AtLeast(1), doc)
}

const fn deliveries(name: &'static str, default: &'static str, doc: &'static str) -> ConfigDef {
    with_default(name, Int, default, Allowed::Between(2, 25), doc)
}

/// Defines a record lock limit. The stored state of a share-partition grows with its in-flight records, and must fit into one
/// record.
const fn locks(name: &'static str, default: &'static str, doc: &'static str) -> ConfigDef {
    with_default(name, Int, default, Allowed::Between(1, 10_000), doc)
}

const LOWEST: &str = "Lowest value that a group may set for itself.";
const HIGHEST: &str = "Highest value that a group may set for itself.";

pub(super) const CONSUMER: [ConfigDef; 10] = [
    with_default(
        "group.coordinator.rebalance.protocols",
        List,
        "classic,consumer,streams",
        Allowed::EachOf(&["classic", "consumer", "share", "streams"]),
        "If the list lacks consumer, the broker rejects members with group.protocol=consumer. The other entries have no effect.",
    ),
    with_default(
        "group.consumer.assignors",
        List,
        "uniform,range",
        Allowed::Any,
        "The assignors that members may request: uniform, range or both. The first is the default.",
    ),
    with_default(
        "group.consumer.migration.policy",
        String,
        "bidirectional",
        Allowed::Any,
        "Whether a group with members may change its protocol: bidirectional, upgrade (from classic to consumer), downgrade or disabled.",
    ),
    positive("group.consumer.max.size", "2147483647", "Maximum number of members in a consumer group."),
    positive(
        "group.consumer.session.timeout.ms",
        "45000",
        "How long a member of a consumer group may send no heartbeat before it is removed.",
    ),
    positive("group.consumer.min.session.timeout.ms", "45000", LOWEST),
    positive("group.consumer.max.session.timeout.ms", "60000", HIGHEST),
    positive(
        "group.consumer.heartbeat.interval.ms",
        "5000",
        "Interval between the heartbeats of a member of a consumer group. A member that waits for partitions gets a shorter one.",
    ),
    positive("group.consumer.min.heartbeat.interval.ms", "5000", LOWEST),
    positive("group.consumer.max.heartbeat.interval.ms", "15000", HIGHEST),
];

pub(super) const SHARE: [ConfigDef; 23] = [
    with_default(
        "group.share.max.size",
        Int,
        "200",
        Allowed::Between(1, 1_000),
        "Maximum number of members in a share group.",
    ),
    positive("group.share.max.share.sessions", "2000", "Maximum number of share sessions on this broker."),
    positive(
        "group.share.session.timeout.ms",
        "45000",
        "How long a member of a share group may send no heartbeat before it is removed.",
    ),
    positive("group.share.min.session.timeout.ms", "45000", LOWEST),
    positive("group.share.max.session.timeout.ms", "60000", HIGHEST),
    positive(
        "group.share.heartbeat.interval.ms",
        "5000",
        "Interval between the heartbeats of a member of a share group.",
    ),
    positive("group.share.min.heartbeat.interval.ms", "5000", LOWEST),
    positive("group.share.max.heartbeat.interval.ms", "15000", HIGHEST),
    positive(
        "group.share.record.lock.duration.ms",
        "30000",
        "How long a member has to acknowledge a record. Then the record is delivered again.",
    ),
    positive("group.share.min.record.lock.duration.ms", "15000", LOWEST),
    positive("group.share.max.record.lock.duration.ms", "60000", HIGHEST),
    deliveries(
        "group.share.delivery.count.limit",
        "5",
        "Maximum number of delivery attempts for a record in a share group.",
    ),
    deliveries("group.share.min.delivery.count.limit", "2", LOWEST),
    deliveries("group.share.max.delivery.count.limit", "10", HIGHEST),
    locks(
        "group.share.partition.max.record.locks",
        "2000",
        "Maximum number of in-flight records per partition for a share group.",
    ),
    locks("group.share.min.partition.max.record.locks", "100", LOWEST),
    locks("group.share.max.partition.max.record.locks", "4000", HIGHEST),
    positive(
        "group.share.initialize.retry.interval.ms",
        "30000",
        "Maximum backoff before a coordinator retries initializing the state of a share group's partitions.",
    ),
    positive(
        "share.coordinator.state.topic.num.partitions",
        "50",
        "Number of partitions of __share_group_state. Only used when the topic is created.",
    ),
    with_default(
        "share.coordinator.state.topic.replication.factor",
        Short,
        "1",
        Allowed::AtLeast(1),
        "Number of replicas of __share_group_state. By default offsets.topic.replication.factor; Kafka's default is 3.",
    ),
    with_default(
        "share.coordinator.state.topic.min.isr",
        Short,
        "1",
        Allowed::AtLeast(1),
        "min.insync.replicas of __share_group_state. By default 2 if the topic has at least 3 replicas; Kafka's default is 2.",
    ),
    positive(
        "share.coordinator.state.topic.segment.bytes",
        "104857600",
        "Segment size of __share_group_state.",
    ),
    positive(
        "share.coordinator.write.timeout.ms",
        "5000",
        "How long a write of a share group's state may wait until its record is committed in the log.",
    ),
];
