//! The settings of transaction coordinators, with Kafka's names and defaults.

use std::time::Duration;

use norn_protocol::types::ProducerEpoch;

/// The internal topic that holds the state of transactional ids.
pub const TRANSACTION_STATE_TOPIC: &str = "__transaction_state";

/// The settings that this topic needs whatever the cluster's defaults are. If it lost a decision, a transaction could be committed
/// in some partitions and aborted in others.
pub const TRANSACTION_STATE_SETTINGS: [(&str, &str); 3] =
    [("cleanup.policy", "compact"), ("flush.mode", "sync"), ("unclean.leader.election.enable", "false")];

/// Settings of one coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TxnConfig {
    /// `transaction.max.timeout.ms`
    pub timeout_max: Duration,
    /// `transactional.id.expiration.ms`
    pub id_expiration: Duration,
    /// The epoch of a new transactional id. Tests begin near the last one.
    pub first_epoch: ProducerEpoch,
}

impl Default for TxnConfig {
    fn default() -> TxnConfig {
        TxnConfig {
            timeout_max: Duration::from_secs(15 * 60),
            id_expiration: Duration::from_secs(7 * 24 * 60 * 60),
            first_epoch: ProducerEpoch(0),
        }
    }
}
