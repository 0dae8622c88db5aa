//! Transaction coordinators, and the topic that stores their state.

use norn_core::metadata::ConfigType::{Boolean, Int, Short};
use norn_core::metadata::{Allowed, ConfigDef, Format};

use super::{dynamic, with_default};

const ALWAYS_VERIFIED: Format = Format {
    expected: "true, because transactions could hang without the verification",
    is_valid: |value| value.trim().eq_ignore_ascii_case("true"),
};

const NO_BACKOFF: &str =
    "a write waits for the markers of the previous transaction, and continues as soon as they are committed";
const NO_SCAN: &str = "each transactional id has its own timer";

pub(super) const TRANSACTIONS: [ConfigDef; 12] = [
    with_default(
        "transaction.max.timeout.ms",
        Int,
        "900000",
        Allowed::AtLeast(1),
        "Longest transaction.timeout.ms that a producer may ask for. A partition's leader aborts a \
         transaction that is open for longer, if no coordinator knows the transaction.",
    ),
    with_default(
        "transactional.id.expiration.ms",
        Int,
        "604800000",
        Allowed::AtLeast(1),
        "How long a coordinator remembers a transactional id without an open transaction.",
    ),
    with_default(
        "transaction.state.log.num.partitions",
        Int,
        "50",
        Allowed::AtLeast(1),
        "Number of partitions of __transaction_state. Only used when the topic is created.",
    ),
    with_default(
        "transaction.state.log.replication.factor",
        Short,
        "1",
        Allowed::AtLeast(1),
        "Number of replicas of __transaction_state. By default offsets.topic.replication.factor; Kafka's default is 3.",
    ),
    with_default(
        "transaction.state.log.min.isr",
        Int,
        "1",
        Allowed::AtLeast(1),
        "min.insync.replicas of __transaction_state. By default 2 if the topic has at least 3 replicas; Kafka's default is 2.",
    ),
    with_default(
        "transaction.state.log.segment.bytes",
        Int,
        "104857600",
        Allowed::AtLeast(1),
        "Segment size of __transaction_state.",
    ),
    with_default(
        "transaction.state.log.load.buffer.size",
        Int,
        "5242880",
        Allowed::AtLeast(1),
        "Bytes that a coordinator reads at once.",
    )
    .without_effect("a coordinator reads 1 MiB at once"),
    with_default(
        "transaction.abort.timed.out.transaction.cleanup.interval.ms",
        Int,
        "10000",
        Allowed::AtLeast(1),
        "Interval between checks for transactions that have timed out.",
    )
    .without_effect(NO_SCAN),
    with_default(
        "transaction.remove.expired.transaction.cleanup.interval.ms",
        Int,
        "3600000",
        Allowed::AtLeast(1),
        "Interval between checks for expired transactional ids.",
    )
    .without_effect(NO_SCAN),
    dynamic(with_default(
        "transaction.partition.verification.enable",
        Boolean,
        "true",
        Allowed::Any,
        "Must be true: a leader asks the coordinator before it accepts the first batch of a transaction.",
    ))
    .format(&ALWAYS_VERIFIED),
    with_default(
        "add.partitions.to.txn.retry.backoff.ms",
        Int,
        "20",
        Allowed::AtLeast(1),
        "Backoff before AddPartitionsToTxn is retried.",
    )
    .without_effect(NO_BACKOFF),
    with_default(
        "add.partitions.to.txn.retry.backoff.max.ms",
        Int,
        "100",
        Allowed::AtLeast(0),
        "Maximum total time for retrying AddPartitionsToTxn.",
    )
    .without_effect(NO_BACKOFF),
];
