//! The metadata of a cluster with one broker and one tiered partition. Only the real controller changes it.

use std::collections::BTreeMap;

use norn_protocol::types::{LeaderEpoch, NodeId, PartitionIndex};
use uuid::Uuid;

use crate::{
    controller::{
        Action, Controller, ControllerConfig, CorrelationId, CreatableTopic, Event, IncomingRequest,
        Registration, Request, SessionEvent, TierRequest, tests::settings,
    },
    metadata::{Batch, Endpoint, FeatureLevel, State, TIERED_SETTING, TOPIC_CONFIGS, Tier, TierStore, Topic},
    tier::{OwnerEpoch, Prefix, TierChange, TierCommit, store_folder},
};

const NODE: NodeId = NodeId(1);
const PARTITION: PartitionIndex = PartitionIndex(0);
const LEVEL: FeatureLevel = FeatureLevel::LOWEST_SERVED;

#[derive(Clone)]
pub struct Metadata {
    pub prefix: Prefix,
    /// The folder with the marker, the epochs and the leases.
    pub folder: String,
    state: State,
}

impl Metadata {
    /// A new cluster, whose topic begins with `tier`.
    pub fn new(prefix: Prefix, tier: Tier) -> Metadata {
        let id = Uuid::from_u128(9);
        let topic = CreatableTopic {
            name: "t".to_owned(),
            id: prefix.topic_id,
            partitions: 1,
            replication_factor: 1,
            assignments: vec![],
            configs: vec![(TIERED_SETTING.to_owned(), Some("true".to_owned()))],
        };
        let cluster_id = prefix.cluster.to_string();
        let mut metadata = Metadata { prefix, folder: store_folder(&cluster_id, id), state: State::new() };
        metadata.ask(Request::FormCluster { cluster_id, feature_level: LEVEL.0 });
        metadata.register(1);
        metadata.request(TierRequest::RegisterStore { id, replaces: None });
        metadata.ask(Request::RestoreTopic { topic, tiers: vec![tier] });
        metadata
    }

    /// Lets a new process of the broker lead the partition.
    pub fn register(&mut self, incarnation: u64) {
        self.ask(Request::RegisterBroker(Registration {
            node: NODE,
            incarnation: Uuid::from_u128(incarnation.into()),
            previous_epoch: self.state.image().broker(NODE).map(|broker| broker.epoch),
            directories: vec![Uuid::from_u128(101)],
            endpoints: BTreeMap::from([(
                "PLAINTEXT".into(),
                Endpoint { host: "localhost".into(), port: 9092 },
            )]),
            features: LEVEL.and_below(),
            ..Registration::default()
        }));
        let broker_epoch = self.state.image().broker(NODE).unwrap().epoch;
        self.ask(Request::UnfenceBroker { node: NODE, broker_epoch });
    }

    pub fn request(&mut self, request: TierRequest) {
        self.ask(Request::Tier(request));
    }

    pub fn commit(&mut self, change: TierChange) {
        self.request(TierRequest::Commit(vec![TierCommit {
            topic: self.prefix.topic_id,
            partition: PARTITION,
            leader_epoch: self.leader_epoch(),
            generation: self.tier().generation,
            change,
        }]));
    }

    /// A controller cannot be cloned, so each request gets a new one.
    fn ask(&mut self, request: Request) {
        let config = ControllerConfig { broker_configs: &TOPIC_CONFIGS, ..settings() };
        let mut controller = Controller::new(config);
        self.step(&mut controller, Event::Elected { term: 1, state: self.state.clone() });
        self.step(
            &mut controller,
            Event::Requested(IncomingRequest { correlation_id: CorrelationId(1), header: None, request }),
        );
    }

    fn step(&mut self, controller: &mut Controller, event: Event) {
        let mut actions = vec![];
        controller.step(event, &mut actions);
        for action in actions {
            match action {
                Action::Propose { batch, entry, .. } => {
                    let index = self.state.image().applied() + 1;
                    self.state.apply(index, &Batch::decode(&entry).unwrap()).unwrap();
                    self.step(controller, Event::Committed { batch });
                }
                Action::Probe { node, broker_epoch, .. } => {
                    let event = SessionEvent::Probed { answered: false };
                    self.step(controller, Event::Session { node, broker_epoch, event });
                }
                _ => {}
            }
        }
    }

    fn topic(&self) -> &Topic {
        self.state.image().topic(self.prefix.topic_id).unwrap()
    }

    pub fn tier(&self) -> Tier {
        self.topic().tier(PARTITION).unwrap()
    }

    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.topic().partition(PARTITION).unwrap().leader_epoch
    }

    pub fn store(&self) -> TierStore {
        self.state.image().tier_store().unwrap()
    }

    pub fn owner_epoch(&self) -> OwnerEpoch {
        self.state.image().tier_owner().epoch
    }
}
