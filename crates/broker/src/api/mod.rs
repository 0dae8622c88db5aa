//! One file per Kafka API, named after the API. The helpers that handlers share are in [`common`].
//!
//! [`dispatch`] parses a request's header, checks its version, and calls the handler. The table below is the only list of
//! handlers, so ApiVersions advertises exactly the APIs that are served. A handler receives only the components that the table
//! names for it. The table also says which ACL permissions each API needs, so that no API can be added without an authorization
//! rule.
//!
//! Handlers need not guard against request amplification: [`large`] bounds the entries and names of a request, [`footprint`]
//! charges its memory, and [`repeats`] merges duplicates.
//! A handler whose response grows with the broker's state builds it in a [`common::limits::listing`].
//!
//! A handler that makes an administrative change tells the audit log through a [`Change`].
//!
//! A handler runs on its connection's task until the request is queued for the tasks that own the state: partitions, group
//! coordinators, or the controller. The returned [`Reply`] only waits for their responses. A handler never holds a lock across an
//! await and never accesses the disk.

mod add_offsets_to_txn;
mod add_partitions_to_txn;
mod add_raft_voter;
mod alter_client_quotas;
mod alter_configs;
mod alter_partition_reassignments;
mod alter_replica_log_dirs;
mod alter_share_group_offsets;
mod alter_user_scram_credentials;
mod api_versions;
mod common;
mod consumer_group_describe;
mod consumer_group_heartbeat;
mod create_acls;
mod create_partitions;
mod create_topics;
mod delegation_tokens;
mod delete_acls;
mod delete_groups;
mod delete_records;
mod delete_share_group_offsets;
mod delete_topics;
mod describe_acls;
mod describe_client_quotas;
mod describe_cluster;
mod describe_configs;
mod describe_groups;
mod describe_log_dirs;
mod describe_producers;
mod describe_quorum;
mod describe_share_group_offsets;
mod describe_topic_partitions;
mod describe_transactions;
mod describe_user_scram_credentials;
mod elect_leaders;
mod end_txn;
mod fetch;
mod find_coordinator;
mod heartbeat;
mod incremental_alter_configs;
mod init_producer_id;
mod inspect;
mod join_group;
mod leave_group;
mod list_config_resources;
mod list_groups;
mod list_offsets;
mod list_partition_reassignments;
mod list_transactions;
mod metadata;
mod offset_commit;
mod offset_delete;
mod offset_fetch;
mod offset_for_leader_epoch;
mod private;
mod private_mirror;
mod private_tier;
mod produce;
mod remove_raft_voter;
mod sasl_authenticate;
mod sasl_handshake;
mod share_acknowledge;
mod share_fetch;
mod share_group_describe;
mod share_group_heartbeat;
mod sync_group;
mod txn_offset_commit;
mod unregister_broker;
mod unsupported;
mod update_features;
mod write_txn_markers;

use std::sync::{Arc, atomic::Ordering};

use bytes::Bytes;
use kafka_protocol::messages::ApiKey;
use norn_core::acl::Operation;
use norn_env::{
    budget::Budget,
    clock::{self, Duration},
};
use norn_node::{
    budgets::{Budgets, Charge},
    levels::AWAITING_UPGRADE,
    security::quotas::Account,
};
use norn_partition::partition::PartitionTable;
use norn_protocol::{
    ErrorCode,
    produce::first_partition,
    request::{RequestError, RequestHead},
};

pub use common::admin::loggers::Loggers;
use common::{
    admin::change::Change,
    authorization::{recheck, rules},
    limits::{charged, footprint, large, repeats, yielder::Yielder},
};
pub(crate) use common::{
    admin::topics::TopicCreator,
    authorization::access::Access,
    partitions::{replicas::Replicas, sessions::Sessions},
    request::{
        call::{Call, FrameMemory, Responder},
        client::Client,
        context::Context,
    },
};
pub(crate) use inspect::inspected_version;

use crate::server::Reply;

/// The timeout for requests that specify none. Kafka's clients wait 30 s by default, and then close the connection.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(25);

/// The isolation level with which Fetch and ListOffsets end at the last stable offset.
const READ_COMMITTED: i8 = 1;

/// Decodes the request of a call. Only Produce has its own decoder (`norn_protocol::produce`).
macro_rules! decode {
    (Produce, $call:ident) => {
        $call.head.decode_produce().map_err(|error| Reply::Close(error.to_string()))
    };
    ($key:ident, $call:ident) => {
        $call.decode()
    };
}

/// Declares the handlers, each with the fields of [`Context`] that it receives, and with the [`rules`] that authorize its requests.
/// A handler of several APIs also gets the type of the request.
macro_rules! handlers {
    ($($key:ident => $module:ident $(<$request:ident>)? ($($component:ident),*) needs $($rule:ident $(($operation:ident))?)and+,)*) => {
        /// The APIs that have a handler, sorted by key.
        pub(crate) const HANDLED: &[ApiKey] = &[$(ApiKey::$key),*];

        /// The APIs that have a handler, each with its name for metrics.
        pub(crate) const API_NAMES: &[(ApiKey, &str)] = &[$((ApiKey::$key, stringify!($key))),*];

        async fn handle(call: Call, ctx: &Context) -> Reply {
            match call.key {
                $(ApiKey::$key => match decode!($key, call) {
                    Ok(mut request) => {
                        $(if let Some(denial) = rules::$rule(&call, &request $(, Operation::$operation)?).await {
                            return denial;
                        })+
                        repeats::Repeats::merge_repeats(&mut request);
                        $module::handle $(::<kafka_protocol::messages::$request>)? (call, request, $(&ctx.$component),*).await
                    }
                    Err(close) => close,
                },)*
                other => Reply::Close(format!("no handler for {other:?}")),
            }
        }
    };
}

handlers! {
    Produce => produce(replicas, budgets, config) needs items,
    Fetch => fetch(replicas, fetch_sessions, config, effective_config, budgets) needs items,
    ListOffsets => list_offsets(replicas, effective_config, budgets) needs items,
    Metadata => metadata(replicas, topic_creator, mirrors, config, cluster_id) needs items,
    OffsetCommit => offset_commit(coordinators, controller) needs group(Read) and items,
    OffsetFetch => offset_fetch(coordinators, controller, budgets) needs items,
    FindCoordinator => find_coordinator(controller, shared_status, topic_creator) needs items,
    JoinGroup => join_group(coordinators, config) needs group(Read),
    Heartbeat => heartbeat(coordinators) needs group(Read),
    LeaveGroup => leave_group(coordinators) needs group(Read),
    SyncGroup => sync_group(coordinators, config) needs group(Read),
    DescribeGroups => describe_groups(coordinators, budgets) needs items,
    ListGroups => list_groups(coordinators, budgets) needs items,
    SaslHandshake => sasl_handshake() needs nothing,
    ApiVersions => api_versions(controller, config) needs nothing,
    CreateTopics => create_topics(controller, topic_creator, effective_config, budgets) needs items,
    DeleteTopics => delete_topics(controller, config) needs items,
    DeleteRecords => delete_records(replicas) needs items,
    InitProducerId => init_producer_id(producer_ids, transactions) needs items,
    OffsetForLeaderEpoch => offset_for_leader_epoch(replicas) needs items,
    AddPartitionsToTxn => add_partitions_to_txn(transactions) needs items,
    AddOffsetsToTxn => add_offsets_to_txn(transactions, controller, topic_creator) needs transaction(Write) and group(Read),
    EndTxn => end_txn(transactions) needs transaction(Write),
    WriteTxnMarkers => write_txn_markers(replicas, coordinators) needs items,
    TxnOffsetCommit => txn_offset_commit(coordinators, controller, replicas) needs transaction(Write) and group(Read) and items,
    DescribeAcls => describe_acls(authorizer) needs cluster(Describe),
    CreateAcls => create_acls(authorizer) needs security(Alter),
    DeleteAcls => delete_acls(authorizer) needs security(Alter),
    DescribeConfigs => describe_configs(controller, config, effective_config, budgets, loggers) needs items,
    AlterConfigs => alter_configs(controller, authorizer, config) needs items,
    AlterReplicaLogDirs => alter_replica_log_dirs(replicas, data_dirs) needs cluster(Alter),
    DescribeLogDirs => describe_log_dirs(replicas, data_dirs) needs cluster(Describe),
    SaslAuthenticate => sasl_authenticate() needs nothing,
    CreatePartitions => create_partitions(controller, topic_creator) needs items,
    CreateDelegationToken => delegation_tokens<CreateDelegationTokenRequest>() needs nothing,
    RenewDelegationToken => delegation_tokens<RenewDelegationTokenRequest>() needs nothing,
    ExpireDelegationToken => delegation_tokens<ExpireDelegationTokenRequest>() needs nothing,
    DescribeDelegationToken => delegation_tokens<DescribeDelegationTokenRequest>() needs nothing,
    DeleteGroups => delete_groups(coordinators) needs items,
    ElectLeaders => elect_leaders(controller) needs cluster(Alter),
    IncrementalAlterConfigs => incremental_alter_configs(controller, authorizer, config, loggers) needs items,
    AlterPartitionReassignments => alter_partition_reassignments(controller) needs cluster(Alter),
    ListPartitionReassignments => list_partition_reassignments(controller) needs cluster(Describe),
    OffsetDelete => offset_delete(coordinators, controller) needs group(Delete) and items,
    DescribeClientQuotas => describe_client_quotas(controller) needs cluster(DescribeConfigs),
    AlterClientQuotas => alter_client_quotas(controller, audit) needs cluster(AlterConfigs),
    DescribeUserScramCredentials => describe_user_scram_credentials(controller) needs cluster(Describe),
    AlterUserScramCredentials => alter_user_scram_credentials(controller, audit) needs security(Alter),
    DescribeQuorum => describe_quorum(controller, data_dirs, config) needs cluster(Describe),
    UpdateFeatures => update_features(controller, config) needs cluster(Alter),
    DescribeCluster => describe_cluster(controller, problems, cluster_id) needs items,
    DescribeProducers => describe_producers(replicas) needs items,
    UnregisterBroker => unregister_broker(controller) needs cluster(Alter),
    DescribeTransactions => describe_transactions(transactions, budgets) needs items,
    ListTransactions => list_transactions(transactions, budgets) needs items,
    ConsumerGroupHeartbeat => consumer_group_heartbeat(coordinators, config) needs group(Read) and items,
    ConsumerGroupDescribe => consumer_group_describe(coordinators, controller, budgets) needs items,
    ListConfigResources => list_config_resources(controller) needs cluster(DescribeConfigs),
    DescribeTopicPartitions => describe_topic_partitions(controller, config) needs items,
    ShareGroupHeartbeat => share_group_heartbeat(coordinators, topic_creator) needs group(Read) and items,
    ShareGroupDescribe => share_group_describe(coordinators, controller, budgets) needs items,
    ShareFetch => share_fetch(replicas, shares, share_sessions, config) needs group(Read) and items,
    ShareAcknowledge => share_acknowledge(replicas, shares, share_sessions) needs group(Read) and items,
    AddRaftVoter => add_raft_voter(controller, meter, cluster_id) needs cluster(Alter),
    RemoveRaftVoter => remove_raft_voter(controller, cluster_id) needs cluster(Alter),
    InitializeShareGroupState => unsupported<InitializeShareGroupStateRequest>() needs cluster(ClusterAction),
    ReadShareGroupState => unsupported<ReadShareGroupStateRequest>() needs cluster(ClusterAction),
    WriteShareGroupState => unsupported<WriteShareGroupStateRequest>() needs cluster(ClusterAction),
    DeleteShareGroupState => unsupported<DeleteShareGroupStateRequest>() needs cluster(ClusterAction),
    ReadShareGroupStateSummary => unsupported<ReadShareGroupStateSummaryRequest>() needs cluster(ClusterAction),
    StreamsGroupHeartbeat => unsupported<StreamsGroupHeartbeatRequest>() needs nothing,
    StreamsGroupDescribe => unsupported<StreamsGroupDescribeRequest>() needs nothing,
    DescribeShareGroupOffsets => describe_share_group_offsets(coordinators, controller, budgets) needs items,
    AlterShareGroupOffsets => alter_share_group_offsets(coordinators, controller, topic_creator) needs group(Read) and items,
    DeleteShareGroupOffsets => delete_share_group_offsets(coordinators, controller) needs group(Delete) and items,
}

/// The reply to a request, and the memory that the request keeps until its response is encoded.
pub(crate) struct Dispatched {
    pub reply: Reply,
    pub charge: Option<Charge>,
}

impl From<Reply> for Dispatched {
    fn from(reply: Reply) -> Self {
        Dispatched { reply, charge: None }
    }
}

/// Parses one request and calls its handler. Returns once the request is queued for the tasks that execute it.
pub(crate) async fn dispatch(
    frame: Bytes,
    memory: FrameMemory,
    client: &Arc<Client>,
    ctx: &Context,
) -> Dispatched {
    if !ctx.is_started.load(Ordering::Acquire) && !is_needed_for_upgrade(&frame) {
        return Reply::Close(format!("this node is {AWAITING_UPGRADE}")).into();
    }
    if norn_protocol::private::is_request(&frame) {
        return private::handle(&frame, client, ctx).await.into();
    }

    let head = match RequestHead::parse(frame) {
        Ok(head) => head,
        Err(error) => return Reply::Close(error.to_string()).into(),
    };
    let key = match head.api() {
        Ok(range) if HANDLED.contains(&range.key) => range.key,
        Ok(range) => return Reply::Close(format!("{:?} is not supported", range.key)).into(),
        Err(RequestError::Version { key: ApiKey::ApiVersions, .. }) => {
            return api_versions::unsupported_version(head.correlation).into();
        }
        Err(error) => return Reply::Close(error.to_string()).into(),
    };
    let received = clock::now();
    let size = match large::admit(key, &head) {
        Ok(size) => size,
        Err(reason) => return Reply::Close(reason).into(),
    };
    let charge = match footprint::charge(key, &size, &memory, client, ctx).await {
        Ok(charge) => charge,
        Err(reason) => return Reply::Close(reason).into(),
    };

    let is_large = large::is_large(key, &size);
    let access = Access::new(&ctx.authorizer, client.principal(), client.peer, &head);
    let client = client.clone();
    let quota = Account::open(&ctx.quotas, &client.throttle, client.principal().name(), key, &head);
    let version = head.version;
    let response_bytes_max = ctx.budgets.response_bytes_max();
    let authorized = access.clone();
    let rules = access.rules();
    let call = Call { key, version, head, client, access, quota, received, memory, response_bytes_max };
    let reply = if call.quota.is_none() && !is_large {
        handle(call, ctx).await
    } else {
        handle_costly(call, is_large, ctx).await
    };
    let reply = recheck::at_its_turn(reply, authorized.take_grants(rules));
    let charge = footprint::lasts_until_response(key).then_some(charge);
    Dispatched { reply, charge }
}

/// Whether a frame is a request of `norn cluster upgrade`, `describe` or `health`, by its API key.
fn is_needed_for_upgrade(frame: &[u8]) -> bool {
    let keys = [
        ApiKey::ApiVersions,
        ApiKey::SaslHandshake,
        ApiKey::SaslAuthenticate,
        ApiKey::Metadata,
        ApiKey::UpdateFeatures,
        ApiKey::DescribeCluster,
        ApiKey::DescribeQuorum,
        ApiKey::ListPartitionReassignments,
    ];
    keys.into_iter().any(|key| frame.starts_with(&(key as i16).to_be_bytes()))
}

/// Handles a request that is large, or that counts against a quota.
async fn handle_costly(call: Call, is_large: bool, ctx: &Context) -> Reply {
    let key = call.key;
    let quota = call.quota.clone();
    let responder = call.responder();
    // Boxed, so that the future of a connection does not hold the state of all handlers twice.
    let handler = large::handle(key, is_large, Box::pin(handle(call, ctx)));
    match quota {
        None => handler.await,
        Some(account) => charged::handle(account, responder, handler).await,
    }
}

/// The budget from which a large request gets its memory: that of a log directory for a Produce, or else the common one.
/// `frame_start` contains the bytes received so far. `None` if they do not name a partition that is open here.
pub(crate) fn memory_budget<'a>(
    frame_start: &[u8],
    partitions: &PartitionTable,
    budgets: &'a Budgets,
) -> Option<&'a Budget> {
    if !is_produce(frame_start) {
        return Some(budgets.large());
    }
    let (topic, index) = first_partition(frame_start)?;
    let (name, id) = topic.name_or_id();
    budgets.data(partitions.resolve(name, id, index.0).ok()?.dir())
}

/// Whether a frame is a Produce request, by its API key.
pub(crate) fn is_produce(frame: &[u8]) -> bool {
    frame.starts_with(&(ApiKey::Produce as i16).to_be_bytes())
}

/// An error as the code in a response; 0 means success.
fn error_code(error: Option<ErrorCode>) -> i16 {
    error.map_or(0, |error| error.code())
}
