//! The replication factors that the settings ask of the internal topics.

use norn_core::{nodes::InternalFactors, share_state::SHARE_STATE_TOPIC, txn::TRANSACTION_STATE_TOPIC};

use super::Config;

/// Kafka's default. Norn's own defaults count the voters that bootstrapped the cluster, which may have grown since.
const UNLESS_SET: usize = 3;

impl Config {
    /// A factor that the operator has set holds, even if it is 1.
    pub(crate) fn internal_factors(&self) -> InternalFactors {
        let set = |name| {
            if !self.values.is_stated(name) {
                return None;
            }
            self.values.number(name).map(|factor| factor as usize)
        };
        let offsets = set("offsets.topic.replication.factor").unwrap_or(UNLESS_SET);
        InternalFactors(vec![
            ("__consumer_offsets", offsets),
            (TRANSACTION_STATE_TOPIC, set("transaction.state.log.replication.factor").unwrap_or(offsets)),
            (SHARE_STATE_TOPIC, set("share.coordinator.state.topic.replication.factor").unwrap_or(offsets)),
        ])
    }
}
