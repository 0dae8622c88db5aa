//! The real controller with its metadata log, and requests that arrive late, twice or never.

use std::collections::BTreeSet;
use std::sync::Arc;

use norn_protocol::types::{BrokerEpoch, NodeId, PartitionId, PartitionIndex, TopicId};
use uuid::Uuid;

use crate::controller::{
    Action, Controller, ControllerConfig, CorrelationId, CreatableTopic, Election, Event, IncomingRequest,
    Registration, Request, Response, SessionEvent, tests::settings,
};
use crate::metadata::{Batch, ConfigTable, FeatureLevel, Partition, State};

static NO_BROKER_CONFIGS: ConfigTable = ConfigTable { what: "broker", defs: &[] };
const TOPIC: TopicId = TopicId(Uuid::from_u128(1));
pub(super) const REPLICAS_MAX: usize = 4;

/// Clusters in which the topic exists, by replicas and `min.insync.replicas`: most of a short history would be their making.
pub(super) struct InitialClusters(Vec<Vec<State>>);

impl InitialClusters {
    pub fn new() -> InitialClusters {
        let of = |replicas| (1..=2).map(|min_isr| Cluster::found(replicas, min_isr).state).collect();
        InitialClusters((1..=REPLICAS_MAX as i32).map(of).collect())
    }
}

/// The controller and what is committed.
pub(super) struct Cluster {
    controller: Controller,
    state: State,
    index: u64,
    request_count: u64,
    /// Each state of the partition, in their order.
    pub images: Vec<Arc<Partition>>,
    min_isr: usize,
    /// Replicas out of sync that have every committed record nevertheless, worked out from the ISRs alone.
    pub eligible: BTreeSet<NodeId>,
}

impl Cluster {
    fn found(replicas: i32, min_isr: usize) -> Cluster {
        let mut cluster = Cluster::from_state(State::new(), min_isr);
        cluster
            .ask(Request::FormCluster { cluster_id: "c".to_owned(), feature_level: FeatureLevel::HIGHEST.0 });
        let nodes: Vec<NodeId> = (1..=replicas).map(NodeId).collect();
        for node in &nodes {
            let registration = cluster.registration(*node, 0, 0);
            let broker_epoch = cluster.register(registration);
            cluster.unfence(*node, broker_epoch);
        }

        let topic = CreatableTopic {
            name: "t".to_owned(),
            id: TOPIC,
            partitions: -1,
            replication_factor: -1,
            assignments: vec![(PartitionIndex(0), nodes)],
            configs: vec![("min.insync.replicas".to_owned(), Some(min_isr.to_string()))],
        };
        cluster.ask(Request::CreateTopics {
            topics: vec![topic],
            validate_only: false,
            protect_internal: true,
        });
        cluster
    }

    fn from_state(state: State, min_isr: usize) -> Cluster {
        let config = ControllerConfig { broker_configs: &NO_BROKER_CONFIGS, ..settings() };
        let mut controller = Controller::new(config);
        controller.step(Event::Elected { term: 1, state: state.clone() }, &mut vec![]);

        let index = state.image().applied();
        let mut cluster = Cluster {
            controller,
            state,
            index,
            request_count: 0,
            images: vec![],
            min_isr,
            eligible: BTreeSet::new(),
        };
        cluster.note();
        cluster
    }

    pub fn new(initial: &InitialClusters, replicas: usize, min_isr: usize) -> Cluster {
        Cluster::from_state(initial.0[replicas - 1][min_isr - 1].clone(), min_isr)
    }

    fn note(&mut self) {
        let topic = self.state.image().topic(TOPIC);
        let Some(partition) = topic.and_then(|topic| topic.partition(PartitionIndex(0))) else { return };
        let last = self.images.last();
        if last == Some(partition) {
            return;
        }
        // While the ISR is too small nothing more is committed.
        self.eligible.extend(last.iter().flat_map(|last| &last.isr));
        if partition.isr.len() >= self.min_isr.min(partition.replication_factor()) {
            self.eligible.clear();
        }
        self.eligible.retain(|node| !partition.isr.contains(node) && partition.replicas.contains(node));
        self.images.push(partition.clone());
    }

    /// Carries out a request, and commits what comes of it.
    pub fn ask(&mut self, request: Request) -> Response {
        self.request_count += 1;
        let requested =
            IncomingRequest { correlation_id: CorrelationId(self.request_count), header: None, request };
        self.step(Event::Requested(requested)).expect("each request is answered")
    }

    /// Gives the controller an event and commits what comes of it; gives the response, if there is one.
    fn step(&mut self, event: Event) -> Option<Response> {
        let mut actions = vec![];
        self.controller.step(event, &mut actions);
        let mut reply = None;
        let mut at = 0;
        while at < actions.len() {
            match &actions[at] {
                Action::Propose { batch, entry, .. } => {
                    let batch = *batch;
                    let entry = Batch::decode(entry).expect("the controller's own batch");
                    self.index += 1;
                    self.state.apply(self.index, &entry).expect("the controller decides on this image");
                    self.note();
                    self.controller.step(Event::Committed { batch }, &mut actions);
                }
                Action::Respond { response, .. } => reply = Some(response.clone()),
                // A process registers only after the one before it has died.
                Action::Probe { node, broker_epoch, .. } => {
                    let node = *node;
                    let broker_epoch = *broker_epoch;
                    let event = SessionEvent::Probed { answered: false };
                    self.controller.step(Event::Session { node, broker_epoch, event }, &mut actions);
                }
                // The schedule decides whose session ends.
                Action::Dial { .. } => {}
                Action::NotController { .. } => unreachable!("it leads"),
            }
            at += 1;
        }
        reply
    }

    /// What a process of a broker sends that starts now. It has two disks; `disk` tells that of the partition from the one that
    /// it has replaced.
    pub fn registration(&self, node: NodeId, incarnation: u64, disk: u64) -> Registration {
        Registration {
            node,
            incarnation: id(1, node, incarnation),
            directories: vec![id(2, node, disk), other_disk(node)],
            previous_epoch: self.state.image().broker(node).map(|broker| broker.epoch),
            features: FeatureLevel::HIGHEST.and_below(),
            ..Registration::default()
        }
    }

    /// A process of a broker has started.
    pub fn register(&mut self, registration: Registration) -> BrokerEpoch {
        match self.ask(Request::RegisterBroker(registration)) {
            Response::BrokerRegistered { epoch } => epoch,
            other => unreachable!("{other:?}"),
        }
    }

    /// A broker that is not in sync has created its replica anew, in the directory of its new disk.
    pub fn assign_directory(&mut self, node: NodeId, disk: u64) {
        let replicas = vec![(TOPIC, PartitionIndex(0), id(2, node, disk))];
        self.ask(Request::AssignDirectories { node, broker_epoch: self.broker_epoch(node), replicas });
    }

    /// The disk of the partition fails while its broker goes on.
    pub fn lose_disk(&mut self, node: NodeId, broker_epoch: BrokerEpoch) {
        self.ask(Request::SetDirectories { node, broker_epoch, directories: vec![other_disk(node)] });
    }

    /// A broker asks to serve, in the epoch that its own registration was given.
    pub fn unfence(&mut self, node: NodeId, broker_epoch: BrokerEpoch) {
        self.step(Event::Session { node, broker_epoch, event: SessionEvent::Heard });
        self.ask(Request::UnfenceBroker { node, broker_epoch });
    }

    /// Ends the session of a broker.
    pub fn fence(&mut self, node: NodeId) {
        let broker_epoch = self.broker_epoch(node);
        for event in [SessionEvent::StreamEnded, SessionEvent::DialRefused, SessionEvent::DialRefused] {
            self.step(Event::Session { node, broker_epoch, event });
        }
    }

    /// The epoch of the node's newest registration.
    pub fn broker_epoch(&self, node: NodeId) -> BrokerEpoch {
        self.state.image().broker(node).map_or(BrokerEpoch(0), |broker| broker.epoch)
    }

    /// Lets the first replica lead, if it is in sync.
    pub fn elect_preferred(&mut self) {
        let partitions = vec![Cluster::topic()];
        self.ask(Request::ElectLeaders { election: Election::Preferred, partitions, drained: None });
    }

    /// Checks what the controller has decided.
    pub fn check(&self) -> Result<(), String> {
        let partition = self.partition();
        let Some(leader) = partition.leader else { return Ok(()) };
        if self.is_fenced(leader) {
            return Err(format!("liveness: node {leader} leads and is fenced"));
        }
        // A replica is a log in a data directory, and is gone with that directory.
        match partition.isr.iter().find(|node| !self.state.image().has_directory(partition, **node)) {
            Some(node) => Err(format!("isr-subset: node {node} is in the ISR, and its replica is gone")),
            None => Ok(()),
        }
    }

    /// Whether the node's newest registration has begun a controlled shutdown.
    pub fn is_shutting_down(&self, node: NodeId) -> bool {
        self.state.image().broker(node).is_some_and(|broker| broker.shutting_down)
    }

    pub fn is_fenced(&self, node: NodeId) -> bool {
        !self.state.image().is_alive(node)
    }

    pub fn partition(&self) -> &Arc<Partition> {
        self.images.last().expect("the topic was created")
    }

    pub fn topic() -> PartitionId {
        PartitionId::new(TOPIC, PartitionIndex(0))
    }
}

fn other_disk(node: NodeId) -> Uuid {
    id(3, node, 0)
}

fn id(kind: u128, node: NodeId, number: u64) -> Uuid {
    Uuid::from_u128(kind << 96 | (node.0 as u128) << 64 | u128::from(number))
}
