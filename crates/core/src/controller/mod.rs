//! The controller, which decides all changes of the cluster's metadata (Kafka's `QuorumController`).
//!
//! A pure state machine that one task on the quorum's leader owns. It turns requests into batches of records, each one entry of
//! the metadata log. It decides against the *speculative* image: the committed one plus its own batches in flight. It builds that
//! image when it is elected and drops it when it loses the leadership. All pending requests are then answered with an unknown
//! result.

mod acls;
mod bounds;
mod cluster;
mod configs;
mod draft;
mod elections;
mod eligible;
mod error;
mod internal;
mod invariants;
mod levels;
mod message;
mod mirror_notes;
mod mirror_topics;
mod mirrors;
mod mutations;
mod nodes;
mod placement;
mod producer_ids;
mod quotas;
mod reach;
mod reassignment;
mod replication;
mod response;
mod sessions;
#[cfg(test)]
pub(crate) mod tests;
mod tiers;
mod topics;
mod undelete;
mod users;

use std::collections::VecDeque;
use std::time::Duration;

pub use acls::AclError;
pub use bounds::{CONFIG_VALUE_BYTES_MAX, IMAGE_BYTES_MAX};
pub use configs::{ConfigEdit, ConfigOp, ConfigTarget, ResourceEdits, Wanted, check_group_change, replacing};
pub use elections::Election;
pub use error::ControllerError;
pub use internal::{INTERNAL_TOPICS_SETTING, protect_from_deletion};
pub use levels::{Upgrade, UpgradeError};
pub use message::{
    Action, CorrelationId, CreatedTopic, DiskReport, Event, Failure, ITEMS_MAX, IncomingRequest, IsrChange,
    PROBE_TIMEOUT, Registration, Request, RequestHeader, Response, SessionEvent,
};
pub use mirror_notes::NoteChange;
pub(crate) use mirror_topics::rehearse_updates;
pub use mirrors::{MirrorRequest, MirrorStep, Promotion};
pub(crate) use nodes::check_remaining_brokers;
pub use nodes::{NodeError, NodeRequest, check_drain};
pub use reach::ReachRequest;
pub(crate) use reach::{check_store_remains, lack_of_store};
use reassignment::reassign;
pub use reassignment::{PartitionMove, ReassignmentError};
pub(crate) use replication::MIN_INSYNC_REPLICAS;
pub use sessions::SESSION_TICK;
pub use tiers::TierRequest;
pub(crate) use tiers::superseding_records;
pub use topics::{CreatableTopic, PARTITIONS_MAX, PartitionsToCreate};
pub use users::{CredentialError, UserChange, UserRequest, check_user_name};

use crate::metadata::{ConfigLayers, ConfigMap, ConfigTable, Image, Known, Record, State};
use draft::Draft;
use mutations::{Meter, Mutations};
use norn_protocol::types::{NodeId, PartitionId};
use sessions::Sessions;

/// The maximum number of request results that are stored per broker. It exceeds the number of requests that a broker can have in
/// flight.
pub const OUTCOMES_MAX: usize = 2048;

/// The controller's own settings, including the defaults for values that a request omits.
#[derive(Clone, Debug)]
pub struct ControllerConfig {
    /// The node that this controller runs on.
    pub node: NodeId,
    /// `num.partitions`
    pub num_partitions: i32,
    /// `default.replication.factor`
    pub default_replication_factor: i16,
    /// Whether the default replication factor is lowered to the number of brokers, because the default was derived from a voter
    /// count that includes nodes that are not brokers.
    pub caps_default_replicas: bool,
    /// `change.internal.topics.enable`
    pub change_internal_topics: bool,
    /// `broker.session.timeout.ms`
    pub broker_session_timeout: Duration,
    /// `broker.silence.timeout.ms`
    pub broker_silence_timeout: Duration,
    /// The settings in the file, environment and command line of this node.
    pub static_configs: ConfigMap,
    /// The brokers' settings.
    pub broker_configs: &'static ConfigTable,
    /// Drops edits of a broker's settings that change nothing; an error for a setting of Kafka that Norn does not support.
    pub effective_edits: fn(Vec<ConfigEdit>) -> Result<Vec<ConfigEdit>, ControllerError>,
}

/// An empty layer of settings.
static NO_CONFIGS: ConfigMap = ConfigMap::new();

impl ControllerConfig {
    /// The layers of settings that topics inherit.
    fn layers<'a>(&'a self, image: &'a Image) -> ConfigLayers<'a> {
        ConfigLayers {
            topic: &NO_CONFIGS,
            broker: image.broker_configs(self.node).unwrap_or(&NO_CONFIGS),
            cluster: image.cluster_configs(),
            file: &self.static_configs,
        }
    }
}

/// The controller's state machine, which one task owns. It is idle while another node leads the quorum.
#[derive(Debug)]
pub struct Controller {
    config: ControllerConfig,
    leadership: Option<Leadership>,
}

/// The state of a Raft term in which this node is the active controller.
#[derive(Debug)]
struct Leadership {
    term: u64,
    /// The speculative state: the committed one with all batches in flight applied.
    state: State,
    next_batch: u64,
    /// Batches that are proposed and not yet committed, oldest first.
    in_flight: VecDeque<InFlight>,
    sessions: Sessions,
    unclean: elections::UncleanElections,
    mutations: Mutations,
}

#[derive(Debug)]
struct InFlight {
    batch: u64,
    /// Answers that may be sent once the batch is committed.
    responses: Vec<PendingResponse>,
}

#[derive(Debug)]
struct PendingResponse {
    correlation_id: CorrelationId,
    response: Response,
    confirm: bool,
}

impl Controller {
    /// A controller on a node that does not lead the quorum yet.
    pub fn new(config: ControllerConfig) -> Controller {
        Controller { config, leadership: None }
    }

    /// Whether this node is the active controller.
    pub fn is_leading(&self) -> bool {
        self.leadership.is_some()
    }

    /// The state that the active controller decides on, if all its batches are committed. Its index is that of the election.
    pub fn committed_state(&self) -> Option<&State> {
        let leadership = self.leadership.as_ref()?;
        leadership.in_flight.is_empty().then_some(&leadership.state)
    }

    /// The number of batches that are proposed and not yet committed.
    pub fn in_flight(&self) -> usize {
        self.leadership.as_ref().map_or(0, |leadership| leadership.in_flight.len())
    }

    /// Handles an event, and appends the resulting actions to `actions`.
    pub fn step(&mut self, event: Event, actions: &mut Vec<Action>) {
        let before = cfg!(debug_assertions).then(|| invariants::StepBefore::new(self, &event, actions));
        match event {
            Event::Elected { term, state } => {
                self.depose(actions);
                self.elected(term, state, actions);
            }
            Event::Deposed => self.depose(actions),
            Event::Requested(requested) => self.request(requested, actions),
            Event::Committed { batch } => self.committed(batch, actions),
            Event::Tick => {
                if let Some(leadership) = &mut self.leadership {
                    leadership.tick(&self.config, actions);
                    leadership.mutations.tick();
                    leadership.elect_uncleanly(&self.config, actions);
                }
            }
            Event::Session { node, broker_epoch, event } => {
                if let Some(leadership) = &mut self.leadership {
                    leadership.session_event(&self.config, node, broker_epoch, event, actions);
                }
            }
        }
        if let Some(before) = before {
            invariants::StepBefore::check_invariants(before, self, actions);
        }
    }

    /// Begins a term. Completes elections that an earlier controller had only partly committed.
    fn elected(&mut self, term: u64, state: State, actions: &mut Vec<Action>) {
        let sessions = Sessions::new(state.image(), &self.config);
        let unclean = Default::default();
        let mutations = Mutations::new(&self.config.static_configs);
        let mut leadership = Leadership {
            term,
            state,
            next_batch: 0,
            in_flight: VecDeque::new(),
            sessions,
            unclean,
            mutations,
        };
        leadership.write(cluster::remove_ineligible, actions);
        leadership.elect_eligible(actions);
        leadership.write(reassignment::complete_ready, actions);
        leadership.dial_all(actions);
        self.leadership = Some(leadership);
    }

    fn depose(&mut self, actions: &mut Vec<Action>) {
        let Some(Leadership { in_flight, sessions, .. }) = self.leadership.take() else { return };
        let responses = in_flight.into_iter().flat_map(|in_flight| in_flight.responses);
        let correlation_ids = responses.map(|response| response.correlation_id);
        let correlation_ids =
            correlation_ids.chain(sessions.into_successors().map(|requested| requested.correlation_id));
        actions.extend(correlation_ids.map(|correlation_id| Action::NotController { correlation_id }));
    }

    fn committed(&mut self, batch: u64, actions: &mut Vec<Action>) {
        let Some(leadership) = &mut self.leadership else { return };
        let Some(oldest) = leadership.in_flight.pop_front() else {
            panic!("batch {batch} is committed, but no batch is in flight")
        };
        assert_eq!(oldest.batch, batch, "batches are committed in their order");
        actions.extend(oldest.responses.into_iter().map(PendingResponse::into_action));
    }

    fn request(&mut self, request: IncomingRequest, actions: &mut Vec<Action>) {
        let Some(leadership) = &mut self.leadership else {
            actions.push(Action::NotController { correlation_id: request.correlation_id });
            return;
        };
        if let Some(RequestHeader { id, .. }) = request.header {
            leadership.sessions.heard(leadership.state.image(), id.node, id.broker_epoch);
        }
        if !leadership.waits_for_predecessor(&request, actions) {
            leadership.execute(&self.config, request, actions);
        }
    }
}

impl Leadership {
    /// Decides a request and proposes its records. The response is sent once they are committed.
    fn execute(&mut self, config: &ControllerConfig, requested: IncomingRequest, actions: &mut Vec<Action>) {
        let IncomingRequest { correlation_id, header, request } = requested;
        let registers = match &request {
            Request::RegisterBroker(registration) => Some(registration.node),
            _ => None,
        };
        // Request results are stored per incarnation, and a registration replaces the incarnation. Retrying a registration is
        // harmless, so it needs no header.
        let header = if registers.is_some() { None } else { header };
        if let Some(response) = header.and_then(|header| self.known(&header)) {
            self.respond(PendingResponse { correlation_id, response, confirm: true }, actions);
            return;
        }

        // A request that is only validated writes to a copy of the state.
        let is_validation = request.validate_only();
        let mut scratch = is_validation.then(|| self.state.clone());
        let mut draft = Draft::new(scratch.as_mut().unwrap_or(&mut self.state));
        let mut meter = self.mutations.meter(draft.image(), &request);
        let checked = cfg!(debug_assertions).then(|| request.clone());
        let decided = match request.items() {
            items if items > ITEMS_MAX => Err(ControllerError::TooManyItems { items }),
            _ => decide(config, &mut draft, &mut self.sessions, &mut meter, request),
        };
        let response = meter.finish(decided.unwrap_or_else(|error| Response::Failed(error.into())));
        if let (Some(images), Some(request)) = (draft.images(), &checked) {
            invariants::check_response(images, &self.sessions, request, &response);
        }

        // The sender treats a rejection as final. So an earlier copy of the request that arrives late must be rejected too.
        let may_have_overtaken = header.is_some_and(|header| header.is_retry);
        if is_validation || (draft.is_empty() && !may_have_overtaken) {
            self.respond(PendingResponse { correlation_id, response, confirm: true }, actions);
            return;
        }

        // No result is stored for a sender that has just unregistered itself.
        if let Some(header) = header.filter(|header| draft.image().broker(header.id.node).is_some()) {
            draft.write_last(&Record::RequestOutcome {
                request: header.id,
                lowest_unanswered: header.lowest_unanswered,
                response: response.encode(),
            });
        }
        for entry in draft.finish() {
            self.propose(entry, actions);
        }
        if let (Some(node), Response::BrokerRegistered { epoch }) = (registers, &response) {
            self.registered(node, *epoch, actions);
        }
        self.respond(PendingResponse { correlation_id, response, confirm: false }, actions);
    }

    /// Returns the response to a request that must not be executed, because it is a duplicate or its sender's incarnation has
    /// ended.
    fn known(&self, header: &RequestHeader) -> Option<Response> {
        let id = header.id;
        let known = match self.state.image().broker_in(id.node, id.broker_epoch) {
            Err(error) => return Some(Response::Failed(error.into())),
            Ok(_) => self.state.window(id.node, id.broker_epoch)?,
        };
        match known.known(id.counter) {
            Known::Outcome(outcome) => Some(Response::decode(&outcome)),
            Known::Dropped => {
                Some(Response::Failed(ControllerError::OutcomeDropped { counter: id.counter }.into()))
            }
            Known::New if known.kept_from(header.lowest_unanswered) >= OUTCOMES_MAX => {
                let node = id.node;
                let count = OUTCOMES_MAX;
                Some(Response::Failed(ControllerError::TooManyUnanswered { node, count }.into()))
            }
            Known::New => None,
        }
    }

    /// Proposes the records of a decision that the controller makes without a request.
    fn write(&mut self, decide: impl FnOnce(&mut Draft<'_>), actions: &mut Vec<Action>) {
        let mut draft = Draft::new(&mut self.state);
        decide(&mut draft);
        for entry in draft.finish() {
            self.propose(entry, actions);
        }
    }

    fn propose(&mut self, entry: bytes::Bytes, actions: &mut Vec<Action>) {
        let batch = self.next_batch;
        self.next_batch += 1;
        self.in_flight.push_back(InFlight { batch, responses: vec![] });
        actions.push(Action::Propose { term: self.term, batch, entry });
    }

    /// Sends a response once all batches in flight are committed, since it was decided on an image that contains them.
    fn respond(&mut self, response: PendingResponse, actions: &mut Vec<Action>) {
        match self.in_flight.back_mut() {
            Some(newest) => newest.responses.push(response),
            None => actions.push(response.into_action()),
        }
    }
}

impl PendingResponse {
    fn into_action(self) -> Action {
        Action::Respond {
            correlation_id: self.correlation_id,
            response: self.response,
            confirm: self.confirm,
        }
    }
}

impl Request {
    /// Whether the request is only checked, and changes nothing.
    pub fn validate_only(&self) -> bool {
        match self {
            Request::Charged { request, .. } => request.validate_only(),
            Request::CreateTopics { validate_only, .. }
            | Request::Upgrade(Upgrade { validate_only, .. })
            | Request::AlterQuotas { validate_only, .. }
            | Request::CreatePartitions { validate_only, .. }
            | Request::AlterConfigs { validate_only, .. } => *validate_only,
            _ => false,
        }
    }

    /// The number of topics, resources or replicas in the request.
    fn items(&self) -> usize {
        match self {
            Request::CreateTopics { topics, .. } => topics.len(),
            Request::CreatePartitions { topics, .. } => topics.len(),
            Request::ChangeUsers(request) => request.items(),
            Request::Tier(request) => request.items(),
            Request::DeleteTopics { ids } => ids.len(),
            Request::AlterConfigs { resources, .. } => resources.len(),
            Request::AssignDirectories { replicas, .. } => replicas.len(),
            Request::ElectLeaders { partitions, .. } => partitions.len(),
            Request::Charged { request, .. } => request.items(),
            Request::AlterQuotas { changes, .. } => changes.len(),
            Request::Reassign { moves, .. } => moves.len(),
            Request::AlterPartitions { changes } => changes.len(),
            Request::CreateAcls { acls } | Request::DeleteAcls { acls } => acls.len(),
            _ => 1,
        }
    }
}

/// Decides one request and writes its records to `draft`. Returns the response, which is valid once the records are committed.
fn decide(
    config: &ControllerConfig,
    draft: &mut Draft<'_>,
    sessions: &mut Sessions,
    meter: &mut Meter<'_>,
    request: Request,
) -> Result<Response, ControllerError> {
    levels::check_request(draft.image(), &request)?;
    match request {
        Request::FormCluster { cluster_id, feature_level } => cluster::form(draft, cluster_id, feature_level),
        Request::Upgrade(upgrade) => levels::upgrade(draft, &upgrade),
        Request::RegisterBroker(registration) => cluster::register(draft, registration),
        Request::UnfenceBroker { node, broker_epoch } => {
            cluster::unfence(draft, sessions, node, broker_epoch)
        }
        Request::BeginShutdown { node, broker_epoch, fence } => {
            cluster::shut_down(draft, node, broker_epoch, fence)
        }
        Request::SetDirectories { node, broker_epoch, directories } => {
            cluster::set_directories(draft, sessions, node, broker_epoch, directories)
        }
        Request::ReportDisks(DiskReport { node, broker_epoch, is_full }) => {
            sessions.set_full(node, broker_epoch, is_full);
            Ok(Response::Done)
        }
        Request::CompleteRegistration { node, broker_epoch, authorization, retention } => {
            levels::complete_registration(draft, node, broker_epoch, *authorization, *retention)
        }
        Request::AssignDirectories { node, broker_epoch, replicas } => {
            cluster::assign_directories(draft, sessions, node, broker_epoch, &replicas)
        }
        Request::CreateTopics { topics, protect_internal, .. } => {
            let full = sessions.full_brokers();
            Ok(topics::create_topics(config, draft, meter, &topics, protect_internal, &full))
        }
        Request::CreatePartitions { topics, .. } => {
            Ok(topics::create_partitions(config, draft, meter, &topics, &sessions.full_brokers()))
        }
        Request::DeleteTopics { ids } => Ok(topics::delete_topics(config, draft, meter, &ids)),
        Request::Charged { request, .. } => decide(config, draft, sessions, meter, *request),
        Request::AlterQuotas { changes, .. } => quotas::alter_quotas(draft, &changes),
        Request::AlterConfigs { resources, .. } => Ok(configs::alter_configs(config, draft, &resources)),
        Request::ChangeUsers(request) => users::decide(draft, request),
        Request::AllocateProducerIds { node, broker_epoch, count } => {
            producer_ids::allocate(draft, node, broker_epoch, count)
        }
        Request::AlterPartition { topic, partition, leader_epoch, partition_epoch, isr } => {
            let id = PartitionId::new(topic, partition);
            replication::alter_partition(draft, id, leader_epoch, partition_epoch, &isr)
        }
        Request::AlterPartitions { changes } => Ok(replication::alter_partitions(draft, changes)),
        Request::ResignLeadership {
            topic,
            partition,
            node,
            broker_epoch,
            leader_epoch,
            is_offline,
            successors,
        } => {
            draft.image().broker_in(node, broker_epoch)?;
            let id = PartitionId::new(topic, partition);
            replication::resign(draft, sessions, id, node, leader_epoch, is_offline, successors)
        }
        Request::ReplicaOnline { topic, partition, node, broker_epoch } => {
            let id = PartitionId::new(topic, partition);
            replication::replica_online(draft, sessions, id, node, broker_epoch)
        }
        Request::ReplicaLost { topic, partition, node, broker_epoch } => {
            replication::replica_lost(draft, PartitionId::new(topic, partition), node, broker_epoch)
        }
        Request::ElectLeaders { election, partitions, drained } => {
            Ok(elections::elect_leaders(draft, sessions, election, &partitions, drained.as_deref()))
        }
        Request::Reassign { moves, may_change_factor } => Ok(reassign(draft, &moves, may_change_factor)),
        Request::ChangeNodes(request) => nodes::decide(draft, request),
        Request::Tier(TierRequest::Reach(request)) => reach::decide(draft, sessions, request),
        Request::Tier(request) => tiers::decide(draft, request),
        Request::RestoreTopic { topic, tiers } => Ok(topics::restore_topic(config, draft, &topic, &tiers)),
        Request::RestoreDeleted { topic, tiers, former, was_pending } => {
            Ok(undelete::restore_deleted(config, draft, &topic, &tiers, former, was_pending))
        }
        Request::ChangeMirrors(request) => mirrors::decide(config, draft, meter, request),
        Request::CreateAcls { acls } => acls::create(draft, acls),
        Request::DeleteAcls { acls } => acls::delete(draft, acls),
        Request::Barrier => draft.write(&[Record::NoOp]).map(|()| Response::Done),
    }
}
