//! The timeouts of the metadata quorum.

use norn_core::metadata::ConfigType::Int;
use norn_core::metadata::{Allowed, ConfigDef};

use super::with_default;

pub(super) const TIMEOUTS: [ConfigDef; 4] = [
    with_default(
        "controller.quorum.election.timeout.ms",
        Int,
        "300",
        Allowed::AtLeast(0),
        "A voter without a leader starts an election after one to two times this timeout, which is at \
         least 150 ms. The timeout is extended when fsyncs are slow. Kafka's default is 1000.",
    ),
    with_default(
        "controller.quorum.fetch.timeout.ms",
        Int,
        "300",
        Allowed::AtLeast(0),
        "How long a voter waits without hearing from the quorum leader before it starts an election, and \
         how long the leader waits without hearing from a majority before it resigns; at least 150 ms. A \
         leader whose process has exited is replaced immediately. The default is the value of \
         controller.quorum.election.timeout.ms; Kafka's is 2000.",
    ),
    with_default(
        "controller.quorum.election.backoff.max.ms",
        Int,
        "1000",
        Allowed::AtLeast(0),
        "Maximum backoff before the next election. The backoff grows after each election without a winner.",
    ),
    with_default(
        "controller.quorum.request.timeout.ms",
        Int,
        "3000",
        Allowed::AtLeast(0),
        "Timeout for another node to acknowledge a metadata quorum message, or a part of one; at least \
         1000 ms. After it, this node reconnects. Kafka's default is 2000.",
    ),
];
