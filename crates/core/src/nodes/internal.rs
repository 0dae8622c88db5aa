//! The replication settings of the internal topics. Nobody creates these topics by hand, so they grow and shrink with the cluster.

use crate::controller::{
    ConfigEdit, ConfigOp, ConfigTarget, MIN_INSYNC_REPLICAS, Request, ResourceEdits, Wanted,
};
use crate::metadata::{Image, Topic};
use crate::share_state::SHARE_STATE_TOPIC;
use crate::txn::TRANSACTION_STATE_TOPIC;

/// Kafka's default. A cluster with fewer brokers gets fewer replicas.
pub(super) const FACTOR_UNLESS_STATED: usize = 3;

/// What a broker's settings say about one internal topic.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InternalSettings {
    pub topic: String,
    /// The replication factor, if the settings state one.
    pub factor: Option<usize>,
    /// Whether the topic's `min.insync.replicas` follows its replication factor: 2 with three replicas, and otherwise 1.
    pub adapts_min_isr: bool,
}

/// The settings of all internal topics. The list is empty if they are unknown.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct InternalFactors(pub Vec<InternalSettings>);

/// A change of an internal topic's `min.insync.replicas` between 1 and 2. Any other value is an operator's, and stays.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MinIsrChange {
    pub topic: String,
    pub replicas: usize,
}

impl InternalFactors {
    /// The settings of a broker that states none.
    pub fn unstated() -> InternalFactors {
        let unstated = |topic: &str, adapts_min_isr| InternalSettings {
            topic: topic.to_owned(),
            factor: None,
            adapts_min_isr,
        };
        InternalFactors(vec![
            unstated("__consumer_offsets", false),
            unstated(TRANSACTION_STATE_TOPIC, true),
            unstated(SHARE_STATE_TOPIC, true),
        ])
    }

    pub(super) fn of(&self, topic: &str) -> Option<&InternalSettings> {
        self.0.iter().find(|settings| settings.topic == topic)
    }

    /// Adds the settings of another broker. What any broker states applies, and of several factors the lowest.
    pub(super) fn merge(&mut self, other: &InternalFactors) {
        for added in &other.0 {
            match self.0.iter_mut().find(|settings| settings.topic == added.topic) {
                Some(settings) => {
                    settings.factor = settings.factor.into_iter().chain(added.factor).min();
                    settings.adapts_min_isr &= added.adapts_min_isr;
                }
                None => self.0.push(added.clone()),
            }
        }
    }

    /// The next minimum that does not fit its topic's size. A topic that is growing keeps its minimum.
    pub(super) fn due_min_isr(&self, image: &Image) -> Option<MinIsrChange> {
        for settings in self.0.iter().filter(|settings| settings.adapts_min_isr) {
            let Some(topic) = image.topic_by_name(&settings.topic) else { continue };
            let (former, replicas) = if shrinks(image, settings) {
                ("2", 1)
            } else if has_grown(image, topic) {
                ("1", 2)
            } else {
                continue;
            };
            if topic.configs.get(MIN_INSYNC_REPLICAS).is_some_and(|value| value == former) {
                return Some(MinIsrChange { topic: settings.topic.clone(), replicas });
            }
        }
        None
    }
}

/// Whether a removal takes the topic's third replica. The minimum falls first, so that one failure never stops the writes.
fn shrinks(image: &Image, settings: &InternalSettings) -> bool {
    let staying = image.brokers().filter(|broker| !image.is_leaving(broker.node)).count();
    settings.factor.is_none()
        && staying < FACTOR_UNLESS_STATED
        && image.node_changes().leaving().next().is_some()
}

/// Whether each partition has three replicas in sync. A higher minimum would fail commits while the new replicas catch up.
fn has_grown(image: &Image, topic: &Topic) -> bool {
    image.node_changes().leaving().next().is_none()
        && topic.partitions().all(|(_, partition)| {
            partition.reassignment.is_none() && partition.isr.len() >= FACTOR_UNLESS_STATED
        })
}

impl MinIsrChange {
    /// The controller request that makes the change.
    pub fn request(&self) -> Request {
        let value = Some(self.replicas.to_string());
        let edit = ConfigEdit { name: MIN_INSYNC_REPLICAS.to_owned(), op: ConfigOp::Set, value };
        let target = ConfigTarget::Topic(self.topic.clone());
        let resources = vec![ResourceEdits { target, wanted: Wanted::Edited(vec![edit]) }];
        Request::AlterConfigs { resources, validate_only: false }
    }
}
