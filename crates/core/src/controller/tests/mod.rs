//! What the controller decides.

mod acls;
mod batches;
mod bounds;
mod cluster;
mod configs;
mod departures;
mod directories;
mod elections;
mod flushing;
mod groups;
mod handovers;
mod histories;
mod internal;
mod invariants;
mod levels;
mod mirror_epochs;
mod mirror_notes;
mod mirror_plans;
mod mirrors;
mod model_of_names;
mod owners;
mod placement;
mod quotas;
mod random_requests;
mod reach;
mod reassignment;
mod repairs;
mod replication;
mod responses;
mod retries;
mod sessions;
mod stale_mirrors;
mod tiers;
mod topics;
mod undelete;
mod users;

use std::collections::BTreeMap;

use bytes::Bytes;
use norn_protocol::ErrorCode;
use norn_protocol::types::{BrokerEpoch, LeaderEpoch, NodeId, PartitionId, PartitionIndex, TopicId};
use uuid::Uuid;

use super::*;
use crate::metadata::{
    Allowed, Batch, ConfigDef, ConfigType, Endpoint, FeatureLevel, FeatureRange, Partition, PartitionEpoch,
    RequestId, TIERED_SETTING, UpdateMode,
};

/// The time-out of sessions in ticks.
const TIMEOUT: u32 = 36;

/// Settings of brokers as these tests need them.
static BROKER_CONFIGS: ConfigTable = ConfigTable {
    what: "broker",
    defs: &[
        ConfigDef::new("fixed", ConfigType::Int, Some("1"), ""),
        ConfigDef::new("each", ConfigType::Int, Some("1"), "")
            .update(UpdateMode::Dynamic)
            .allowed(Allowed::AtLeast(1)),
        ConfigDef::new("flush.mode", ConfigType::String, Some("sync"), "").update(UpdateMode::Dynamic),
        ConfigDef::new("log.flush.interval.messages", ConfigType::Long, None, "").update(UpdateMode::Dynamic),
        ConfigDef::new("log.flush.interval.ms", ConfigType::Long, None, "").update(UpdateMode::Dynamic),
    ],
};

pub(crate) fn settings() -> ControllerConfig {
    ControllerConfig {
        node: NodeId(1),
        num_partitions: 2,
        default_replication_factor: 1,
        caps_default_replicas: false,
        change_internal_topics: false,
        broker_session_timeout: SESSION_TICK * TIMEOUT,
        broker_silence_timeout: SESSION_TICK * TIMEOUT,
        static_configs: ConfigMap::new(),
        broker_configs: &BROKER_CONFIGS,
        effective_edits: Ok,
    }
}

/// A controller that leads, and what is committed.
struct Cluster {
    controller: Controller,
    state: State,
    index: u64,
    term: u64,
    request_count: u64,
}

/// What came of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Asking {
    response: Response,
    confirm: bool,
    /// What was committed for it, decoded.
    batches: Vec<Batch>,
}

impl Cluster {
    /// Without brokers.
    fn with(config: ControllerConfig) -> Cluster {
        let mut controller = Controller::new(config);
        let state = State::new();
        let mut actions = vec![];
        controller.step(Event::Elected { term: 1, state: state.clone() }, &mut actions);
        assert!(actions.is_empty() && controller.is_leading());
        Cluster { controller, state, index: 0, term: 1, request_count: 0 }
    }

    /// A formed cluster without brokers.
    fn at_level(level: FeatureLevel) -> Cluster {
        let mut cluster = Cluster::with(settings());
        cluster.ask(form(level));
        cluster
    }

    /// A formed cluster with broker 1, whose build supports no higher level.
    fn with_one_broker(level: FeatureLevel) -> Cluster {
        let mut cluster = Cluster::at_level(level);
        let features = level.and_below();
        cluster.start(Request::RegisterBroker(Registration { features, ..registration(1, 1, &[]) }));
        cluster
    }

    /// Brokers 1 to `brokers` that serve, in the epochs of the same numbers, with incarnations likewise.
    fn with_brokers(brokers: i32) -> Cluster {
        let mut cluster = Cluster::with(settings());
        for node in 1..=brokers {
            assert_eq!(cluster.start(register(node, node as u128)), BrokerEpoch(node.into()));
        }
        cluster
    }

    /// Registers a broker, which then asks to serve.
    fn start(&mut self, register: Request) -> BrokerEpoch {
        let Request::RegisterBroker(Registration { node, .. }) = register else { panic!("{register:?}") };
        let response = self.ask(register);
        let Response::BrokerRegistered { epoch } = response else { panic!("{response:?}") };
        assert!(self.image().broker(node).unwrap().fenced, "until it asks");
        assert_eq!(self.ask(unfence(node.0, epoch.0)), Response::Done);
        epoch
    }

    /// Ticks until the session of one broker has timed out, while all others are heard.
    fn silence(&mut self, node: i32) -> Vec<Action> {
        let others: Vec<_> = self.image().brokers().map(|broker| (broker.node, broker.epoch)).collect();
        let mut actions = vec![];
        for _ in 0..=TIMEOUT {
            for (node, broker_epoch) in others.iter().copied().filter(|(other, _)| other.0 != node) {
                let event = SessionEvent::Heard;
                assert!(self.step(Event::Session { node, broker_epoch, event }).is_empty());
            }
            actions.extend(self.step(Event::Tick));
        }
        actions
    }

    /// Fences a broker that is not heard any more.
    fn fence(&mut self, node: i32) {
        let actions = self.silence(node);
        self.commit_all(actions);
        assert!(self.image().broker(NodeId(node)).unwrap().fenced);
    }

    /// Commits what an event led to that has no response; gives everything else.
    fn commit_all(&mut self, actions: Vec<Action>) -> Vec<Action> {
        let mut others = vec![];
        for action in actions {
            match action {
                Action::Propose { batch, entry, .. } => {
                    self.commit(&entry);
                    others.extend(self.step(Event::Committed { batch }));
                }
                other => others.push(other),
            }
        }
        invariants::check_leaders(self.image());
        others
    }

    fn step(&mut self, event: Event) -> Vec<Action> {
        let mut actions = vec![];
        self.controller.step(event, &mut actions);
        actions
    }

    /// The same cluster under a controller that was elected anew.
    fn elect(&mut self) {
        self.step(Event::Deposed);
        self.term += 1;
        let actions = self.step(Event::Elected { term: self.term, state: self.state.clone() });
        let others = self.commit_all(actions);
        assert!(others.iter().all(|action| matches!(action, Action::Dial { .. })), "{others:?}");
        assert_eq!(others.len(), self.image().brokers().count(), "a new controller dials every broker");
    }

    /// A request as a broker sends it: one that registers names the previous epoch, which it reads before each try.
    fn as_sent(&self, mut request: Request) -> Request {
        if let Request::RegisterBroker(registration) = &mut request {
            let image = self.controller.leadership.as_ref().map(|leadership| leadership.state.image());
            let known = image.and_then(|image| image.broker(registration.node));
            registration.previous_epoch = known.map(|known| known.epoch);
        }
        request
    }

    /// Gives a request to the controller. An incarnation that one succeeds is dead, and answers no probe.
    fn request(&mut self, header: Option<RequestHeader>, request: Request) -> Vec<Action> {
        let request = self.as_sent(request);
        let actions = self.submit(header, request);
        match actions[..] {
            [Action::Probe { node, broker_epoch, .. }] => {
                let event = SessionEvent::Probed { answered: false };
                self.step(Event::Session { node, broker_epoch, event })
            }
            _ => actions,
        }
    }

    fn submit(&mut self, header: Option<RequestHeader>, request: Request) -> Vec<Action> {
        self.request_count += 1;
        self.step(Event::Requested(IncomingRequest {
            correlation_id: CorrelationId(self.request_count),
            header,
            request,
        }))
    }

    /// Applies an entry to what is committed, as all nodes do.
    fn commit(&mut self, entry: &Bytes) -> Batch {
        let batch = Batch::decode(entry).unwrap();
        assert_eq!(batch.encode(), entry);
        self.index += 1;
        self.state.apply(self.index, &batch).unwrap();
        batch
    }

    /// Commits all that a request led to, and takes its response.
    fn run_actions(&mut self, actions: Vec<Action>) -> Asking {
        let correlation_id = CorrelationId(self.request_count);
        let mut batches = vec![];
        let mut responses = vec![];
        let mut take = |action| match action {
            Action::Respond { correlation_id: of, response, confirm } if of == correlation_id => {
                responses.push((response, confirm))
            }
            other => panic!("{other:?}"),
        };
        let mut proposed = vec![];
        for action in actions {
            match action {
                Action::Propose { term, batch, entry } => {
                    assert_eq!(term, self.term);
                    proposed.push((batch, entry));
                }
                other => take(other),
            }
        }

        let count = proposed.len();
        for (number, (batch, entry)) in (1..).zip(proposed) {
            batches.push(self.commit(&entry));
            let actions = self.step(Event::Committed { batch });
            assert_eq!(actions.len(), usize::from(number == count), "the answer follows the last batch");
            actions.into_iter().for_each(&mut take);
        }
        invariants::check_leaders(self.image());
        let [(response, confirm)] = &responses[..] else { panic!("{responses:?}") };
        Asking { response: response.clone(), confirm: *confirm, batches }
    }

    fn ask_for(&mut self, header: Option<RequestHeader>, request: Request) -> Asking {
        let actions = self.request(header, request);
        self.run_actions(actions)
    }

    fn ask(&mut self, request: Request) -> Response {
        self.ask_for(None, request).response
    }

    /// Asks for what is to fail, and write nothing.
    fn fail(&mut self, request: Request) -> Failure {
        let asking = self.ask_for(None, request);
        assert_eq!((&asking.batches[..], asking.confirm), (&[][..], true));
        match asking.response {
            Response::Failed(failure) => failure,
            other => panic!("{other:?}"),
        }
    }

    /// Creates one topic.
    fn create(&mut self, topic: CreatableTopic) -> Result<CreatedTopic, Failure> {
        match self.ask(create_all(vec![topic])) {
            Response::Topics(created) => created.into_iter().next().unwrap(),
            other => panic!("{other:?}"),
        }
    }

    /// A topic with these replicas by hand.
    fn assign(&mut self, name: &str, topic: u128, assignments: &[&[i32]]) -> Result<CreatedTopic, Failure> {
        self.create(CreatableTopic { assignments: by_hand(assignments), id: id(topic), ..plain(name) })
    }

    /// What came of a request's only item.
    fn item(&mut self, request: Request) -> Result<(), Failure> {
        match self.ask(request) {
            Response::Items(items) => items.into_iter().next().unwrap(),
            other => panic!("{other:?}"),
        }
    }

    fn image(&self) -> &Image {
        self.state.image()
    }

    fn partition(&self, topic: u128, index: i32) -> Partition {
        let topic = self.image().topic(id(topic)).unwrap();
        (**topic.partition(PartitionIndex(index)).unwrap()).clone()
    }

    /// Leader, leader epoch, partition epoch and ISR.
    fn led(&self, topic: u128) -> (Option<i32>, i32, i32, Vec<i32>) {
        let partition = self.partition(topic, 0);
        (
            partition.leader.map(|node| node.0),
            partition.leader_epoch.0,
            partition.partition_epoch.0,
            partition.isr.iter().map(|node| node.0).collect(),
        )
    }
}

fn id(n: u128) -> TopicId {
    TopicId(Uuid::from_u128(n))
}

fn nodes(ids: &[i32]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

fn by_hand(assignments: &[&[i32]]) -> Vec<(PartitionIndex, Vec<NodeId>)> {
    (0..).zip(assignments).map(|(index, ids)| (PartitionIndex(index), nodes(ids))).collect()
}

/// A topic of the default shape. Its id follows from its name.
fn plain(name: &str) -> CreatableTopic {
    CreatableTopic {
        name: name.to_owned(),
        id: id(u128::from(crc32c::crc32c(name.as_bytes())) << 32),
        partitions: -1,
        replication_factor: -1,
        assignments: vec![],
        configs: vec![],
    }
}

fn tiered_topic(name: &str) -> CreatableTopic {
    CreatableTopic { configs: vec![(TIERED_SETTING.to_owned(), Some("true".to_owned()))], ..plain(name) }
}

fn form(level: FeatureLevel) -> Request {
    Request::FormCluster { cluster_id: "c".to_owned(), feature_level: level.0 }
}

fn create_all(topics: Vec<CreatableTopic>) -> Request {
    Request::CreateTopics { topics, validate_only: false, protect_internal: true }
}

fn grow(name: &str, total: i32, assignments: Option<&[&[i32]]>) -> Request {
    let assignments = assignments.map(|each| each.iter().map(|ids| nodes(ids)).collect());
    let topics = vec![PartitionsToCreate { name: name.to_owned(), total, assignments }];
    Request::CreatePartitions { topics, validate_only: false }
}

fn delete(topic: u128) -> Request {
    Request::DeleteTopics { ids: vec![id(topic)] }
}

fn edit(name: &str, op: ConfigOp, value: Option<&str>) -> ConfigEdit {
    ConfigEdit { name: name.into(), op, value: value.map(str::to_owned) }
}

fn alter(target: ConfigTarget, wanted: Wanted) -> Request {
    Request::AlterConfigs { resources: vec![ResourceEdits { target, wanted }], validate_only: false }
}

fn alter_topic(name: &str, edits: &[ConfigEdit]) -> Request {
    alter(ConfigTarget::Topic(name.to_owned()), Wanted::Edited(edits.to_vec()))
}

fn registration(node: i32, incarnation: u128, directories: &[u128]) -> Registration {
    Registration {
        node: NodeId(node),
        incarnation: Uuid::from_u128(incarnation),
        directories: directories.iter().copied().map(Uuid::from_u128).collect(),
        endpoints: BTreeMap::from([("PLAINTEXT".into(), Endpoint { host: "localhost".into(), port: 9092 })]),
        features: FeatureRange { min: 0, max: 9 },
        ..Registration::default()
    }
}

fn register(node: i32, incarnation: u128) -> Request {
    Request::RegisterBroker(registration(node, incarnation, &[100 + node as u128]))
}

fn unfence(node: i32, broker_epoch: i64) -> Request {
    Request::UnfenceBroker { node: NodeId(node), broker_epoch: BrokerEpoch(broker_epoch) }
}

fn shut_down(node: i32, broker_epoch: i64) -> Request {
    Request::BeginShutdown { node: NodeId(node), broker_epoch: BrokerEpoch(broker_epoch), fence: false }
}

fn end_shutdown(node: i32, broker_epoch: i64) -> Request {
    Request::BeginShutdown { node: NodeId(node), broker_epoch: BrokerEpoch(broker_epoch), fence: true }
}

fn set_directories(node: i32, broker_epoch: i64, directories: &[u128]) -> Request {
    Request::SetDirectories {
        node: NodeId(node),
        broker_epoch: BrokerEpoch(broker_epoch),
        directories: directories.iter().copied().map(Uuid::from_u128).collect(),
    }
}

/// Partitions 0 of these topics are in these directories.
fn assign_directories(node: i32, broker_epoch: i64, replicas: &[(u128, u128)]) -> Request {
    let replica =
        |(topic, directory): &(u128, u128)| (id(*topic), PartitionIndex(0), Uuid::from_u128(*directory));
    Request::AssignDirectories {
        node: NodeId(node),
        broker_epoch: BrokerEpoch(broker_epoch),
        replicas: replicas.iter().map(replica).collect(),
    }
}

fn allocate(node: i32, broker_epoch: i64, count: i32) -> Request {
    Request::AllocateProducerIds { node: NodeId(node), broker_epoch: BrokerEpoch(broker_epoch), count }
}

fn resign(topic: u128, node: i32, broker_epoch: i64, leader_epoch: i32) -> Request {
    Request::ResignLeadership {
        topic: id(topic),
        partition: PartitionIndex(0),
        node: NodeId(node),
        broker_epoch: BrokerEpoch(broker_epoch),
        leader_epoch: LeaderEpoch(leader_epoch),
        is_offline: true,
        successors: None,
    }
}

fn online(topic: u128, node: i32, broker_epoch: i64) -> Request {
    Request::ReplicaOnline {
        topic: id(topic),
        partition: PartitionIndex(0),
        node: NodeId(node),
        broker_epoch: BrokerEpoch(broker_epoch),
    }
}

fn lost(topic: u128, node: i32, broker_epoch: i64) -> Request {
    let node = NodeId(node);
    let broker_epoch = BrokerEpoch(broker_epoch);
    Request::ReplicaLost { topic: id(topic), partition: PartitionIndex(0), node, broker_epoch }
}

fn alter_isr(topic: u128, leader_epoch: i32, partition_epoch: i32, isr: &[(i32, i64)]) -> Request {
    Request::AlterPartition {
        topic: id(topic),
        partition: PartitionIndex(0),
        leader_epoch: LeaderEpoch(leader_epoch),
        partition_epoch: PartitionEpoch(partition_epoch),
        isr: isr.iter().map(|(node, epoch)| (NodeId(*node), BrokerEpoch(*epoch))).collect(),
    }
}

fn header(node: i32, broker_epoch: i64, counter: u64, lowest_unanswered: u64) -> Option<RequestHeader> {
    let id = RequestId { node: NodeId(node), broker_epoch: BrokerEpoch(broker_epoch), counter };
    Some(RequestHeader { id, lowest_unanswered, is_retry: false })
}

/// The failure that an error becomes.
fn failed(error: ControllerError) -> Failure {
    error.into()
}

fn code<T: std::fmt::Debug>(result: Result<T, Failure>) -> ErrorCode {
    result.unwrap_err().code
}
