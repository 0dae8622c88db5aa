//! Determines the replication factors of the internal topics.
//!
//! Without a setting, an internal topic gets one replica per running broker, up to three. A node with both
//! roles uses at least the number of initial voters, up to three. A broker-only node cannot know how many
//! brokers will follow. The controller adds replicas on brokers that join later.

use norn_core::{
    metadata::Image,
    nodes::{InternalFactors, InternalSettings},
    share_state::SHARE_STATE_TOPIC,
    txn::TRANSACTION_STATE_TOPIC,
};

use super::{Config, identity::has_role};

/// Kafka's default. A cluster with fewer brokers gets fewer replicas.
const UNLESS_SET: usize = 3;

const OFFSETS_FACTOR: &str = "offsets.topic.replication.factor";

/// The replication settings with which this node creates each internal topic.
pub struct InternalTopics {
    pub offsets: InternalReplicas,
    pub transactions: InternalReplicas,
    pub share_state: InternalReplicas,
}

/// The replication settings with which this node creates one internal topic.
#[derive(Clone, Copy, Debug)]
pub struct InternalReplicas {
    pub topic: &'static str,
    /// The minimum number of brokers that is required to create the topic.
    pub required: usize,
    /// The value of the setting, which by default counts the voters that bootstrapped the cluster.
    configured: usize,
    /// Whether the settings state the replication factor.
    is_set: bool,
    min_isr: MinIsr,
}

/// Where an internal topic gets its `min.insync.replicas`.
#[derive(Clone, Copy, Debug)]
enum MinIsr {
    OfBrokers,
    Set(i32),
    ByFactor,
}

impl InternalReplicas {
    /// Returns the replication factor with which the topic is created now. A broker that is down may never return, so it does not
    /// raise the factor above the configured one.
    pub fn factor(&self, image: &Image) -> usize {
        let staying = || image.brokers().filter(|broker| !image.is_leaving(broker.node));
        let on_registered = staying().count().min(self.configured);
        let wanted = if self.is_set { self.configured } else { UNLESS_SET };
        let on_running = staying().filter(|broker| broker.is_active()).count().min(wanted);
        self.required.max(on_registered).max(on_running)
    }

    /// Returns the topic's own `min.insync.replicas` with this replication factor, if it has one.
    pub fn min_isr(&self, factor: usize) -> Option<i32> {
        match self.min_isr {
            MinIsr::OfBrokers => None,
            MinIsr::Set(replicas) => Some(replicas),
            MinIsr::ByFactor if factor >= UNLESS_SET => Some(2),
            MinIsr::ByFactor => Some(1),
        }
    }
}

impl Config {
    pub fn internal_topics(&self) -> InternalTopics {
        let min_isr = |setting: &str, value: i32| {
            if self.values.is_stated(setting) { MinIsr::Set(value) } else { MinIsr::ByFactor }
        };
        let share_state = &self.group_protocols.share_state;
        InternalTopics {
            offsets: self.internal_replicas(
                "__consumer_offsets",
                OFFSETS_FACTOR,
                self.offsets.topic_replication_factor,
                MinIsr::OfBrokers,
            ),
            transactions: self.internal_replicas(
                TRANSACTION_STATE_TOPIC,
                "transaction.state.log.replication.factor",
                self.transactions.topic_replication_factor,
                min_isr("transaction.state.log.min.isr", self.transactions.topic_min_isr),
            ),
            share_state: self.internal_replicas(
                SHARE_STATE_TOPIC,
                "share.coordinator.state.topic.replication.factor",
                share_state.replication_factor,
                min_isr("share.coordinator.state.topic.min.isr", share_state.min_isr),
            ),
        }
    }

    /// Computes the replication settings of one internal topic. An explicitly set factor always applies, even if it is 1.
    fn internal_replicas(
        &self,
        topic: &'static str,
        setting: &str,
        factor: i16,
        min_isr: MinIsr,
    ) -> InternalReplicas {
        let configured = usize::from(factor.unsigned_abs());
        let is_set = self.values.is_stated(setting) || self.values.is_stated(OFFSETS_FACTOR);
        // Where nodes have both roles, each voter is a broker. The number of dedicated controllers says nothing about the brokers.
        let expects_brokers = !is_set && !has_role(&self.values, "controller");
        let required = if expects_brokers { 1 } else { configured };
        InternalReplicas { topic, required, configured, is_set, min_isr }
    }

    /// Returns the settings by which the internal topics grow and shrink.
    pub fn internal_factors(&self) -> InternalFactors {
        let InternalTopics { offsets, transactions, share_state } = self.internal_topics();
        let settings = |replicas: InternalReplicas| InternalSettings {
            topic: replicas.topic.to_owned(),
            factor: replicas.is_set.then_some(replicas.configured),
            adapts_min_isr: matches!(replicas.min_isr, MinIsr::ByFactor),
        };
        InternalFactors([offsets, transactions, share_state].map(settings).into())
    }
}
