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
        "A voter without a leader begins an election after between once and twice this time, at least 150 ms. Time is added for slow \
         syncs. Kafka's default is 1000.",
    ),
    with_default(
        "controller.quorum.fetch.timeout.ms",
        Int,
        "300",
        Allowed::AtLeast(0),
        "How long the leader of the metadata quorum may be silent before a voter begins an election, and a majority before the leader \
         resigns; at least 150 ms. A leader whose process has ended is replaced at once. The default is the value of \
         controller.quorum.election.timeout.ms; Kafka's is 2000.",
    ),
    with_default(
        "controller.quorum.election.backoff.max.ms",
        Int,
        "1000",
        Allowed::AtLeast(0),
        "After each election without a winner the voters wait longer for the next one: at most by this time.",
    ),
    with_default(
        "controller.quorum.request.timeout.ms",
        Int,
        "3000",
        Allowed::AtLeast(0),
        "How long another node may take to confirm a message of the metadata quorum, or a part of one; at least 1000 ms. Then this \
         node connects again. Kafka's default is 2000.",
    ),
];
