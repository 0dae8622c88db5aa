//! Like [`super::requests`], for the APIs of Kafka's share coordinators and of Streams groups, which a broker only refuses.

use super::requests::{BOOL, I8, I16, I32, I32S, I64, STR, STRS, UUID, field, structs};
use super::{Field, Kind};
use crate::ApiKey;

pub(super) static TABLE: &[(ApiKey, &[Field])] = &[
    (ApiKey::InitializeShareGroupState, INITIALIZE_STATE),
    (ApiKey::ReadShareGroupState, READ_STATE),
    (ApiKey::WriteShareGroupState, WRITE_STATE),
    (ApiKey::DeleteShareGroupState, DELETE_STATE),
    (ApiKey::ReadShareGroupStateSummary, READ_STATE),
    (ApiKey::StreamsGroupHeartbeat, STREAMS_HEARTBEAT),
    (ApiKey::StreamsGroupDescribe, STREAMS_DESCRIBE),
];

// Each has a group id, and topics with an id and partitions. A partition begins with its index.
static INITIALIZE_STATE: &[Field] = &[STR, structs(&[UUID, structs(&[I32, I32, I64])])];
static READ_STATE: &[Field] = &[STR, structs(&[UUID, structs(&[I32, I32])])];
static WRITE_STATE: &[Field] = &[STR, structs(&[UUID, structs(WRITTEN_PARTITION)])];
static DELETE_STATE: &[Field] = &[STR, structs(&[UUID, structs(&[I32])])];

static WRITTEN_PARTITION: &[Field] = &[
    I32,                           // partition
    I32,                           // state_epoch
    I32,                           // leader_epoch
    I64,                           // start_offset
    I32.from(1),                   // delivery_complete_count
    structs(&[I64, I64, I8, I16]), // state_batches: first, last, state, delivery count
];

static STREAMS_HEARTBEAT: &[Field] = &[
    STR,                                                 // group_id
    STR,                                                 // member_id
    I32,                                                 // member_epoch
    I32,                                                 // endpoint_information_epoch
    STR,                                                 // instance_id
    STR,                                                 // rack_id
    I32,                                                 // rebalance_timeout_ms
    field(Kind::Nullable(&[I32, structs(SUBTOPOLOGY)])), // topology: epoch, subtopologies
    structs(&[STR, I32S]),                               // active_tasks
    structs(&[STR, I32S]),                               // standby_tasks
    structs(&[STR, I32S]),                               // warmup_tasks
    STR,                                                 // process_id
    field(Kind::Nullable(&[STR, I16])),                  // user_endpoint
    structs(&[STR, STR]),                                // client_tags
    structs(&[STR, I32, I64]),                           // task_offsets
    structs(&[STR, I32, I64]),                           // task_end_offsets
    BOOL,                                                // shutdown_application
];

const I16S: Field = field(Kind::List(&Kind::Fixed(2)));

static SUBTOPOLOGY: &[Field] = &[
    STR,                          // subtopology_id
    STRS,                         // source_topics
    STRS,                         // source_topic_regex
    structs(TOPIC_INFO),          // state_changelog_topics
    STRS,                         // repartition_sink_topics
    structs(TOPIC_INFO),          // repartition_source_topics
    structs(&[I16S, I16S, I16S]), // copartition_groups
];

static TOPIC_INFO: &[Field] = &[
    STR,                  // name
    I32,                  // partitions
    I16,                  // replication_factor
    structs(&[STR, STR]), // topic_configs
];

static STREAMS_DESCRIBE: &[Field] = &[
    STRS, // group_ids
    BOOL, // include_authorized_operations
];
