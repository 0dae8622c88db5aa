//! Consumer groups, and their committed offsets.

use norn_core::metadata::ConfigType::{Int, Long, Short};
use norn_core::metadata::{Allowed, ConfigDef};

use super::with_default;

pub(super) const GROUPS: [ConfigDef; 4] = [
    with_default(
        "group.initial.rebalance.delay.ms",
        Int,
        "3000",
        Allowed::AtLeast(0),
        "How long the first rebalance of an empty group waits for more members.",
    ),
    with_default(
        "group.min.session.timeout.ms",
        Int,
        "6000",
        Allowed::AtLeast(0),
        "Minimum session timeout of a member.",
    ),
    with_default(
        "group.max.session.timeout.ms",
        Int,
        "1800000",
        Allowed::AtLeast(0),
        "Maximum session timeout of a member.",
    ),
    with_default(
        "group.max.size",
        Int,
        "2147483647",
        Allowed::AtLeast(1),
        "Maximum number of members in a group.",
    ),
];

pub(super) const OFFSETS: [ConfigDef; 7] = [
    with_default(
        "offsets.topic.num.partitions",
        Int,
        "50",
        Allowed::AtLeast(1),
        "Number of partitions of __consumer_offsets. Only used when the topic is created.",
    ),
    with_default(
        "offsets.topic.replication.factor",
        Short,
        "1",
        Allowed::AtLeast(1),
        "Number of replicas of __consumer_offsets. By default one on each broker, up to 3; Kafka's default is 3.",
    ),
    with_default(
        "offsets.topic.segment.bytes",
        Int,
        "104857600",
        Allowed::AtLeast(1),
        "Segment size of __consumer_offsets.",
    ),
    with_default(
        "offsets.retention.minutes",
        Int,
        "10080",
        Allowed::AtLeast(1),
        "How long committed offsets are kept after the group's last member has left.",
    ),
    with_default(
        "offsets.retention.check.interval.ms",
        Long,
        "600000",
        Allowed::AtLeast(1),
        "Interval between checks for expired offsets.",
    ),
    with_default(
        "offset.metadata.max.bytes",
        Int,
        "4096",
        Allowed::AtLeast(0),
        "Maximum length of the metadata of a committed offset.",
    ),
    with_default(
        "offsets.commit.timeout.ms",
        Int,
        "5000",
        Allowed::AtLeast(1),
        "How long an offset commit may wait until its record is committed in the log.",
    ),
];
