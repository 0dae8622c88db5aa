//! Like [`super::requests`], for the APIs of consumer groups (KIP-848) and share groups (KIP-932).

use super::requests::{BOOL, I8, I32, I32S, I64, STR, STRS, UUID, field, structs};
use super::{Field, Kind};
use crate::ApiKey;

pub(super) static TABLE: &[(ApiKey, &[Field])] = &[
    (ApiKey::ConsumerGroupHeartbeat, CONSUMER_GROUP_HEARTBEAT),
    (ApiKey::ConsumerGroupDescribe, GROUP_DESCRIBE),
    (ApiKey::ShareGroupHeartbeat, SHARE_GROUP_HEARTBEAT),
    (ApiKey::ShareGroupDescribe, GROUP_DESCRIBE),
    (ApiKey::ShareFetch, SHARE_FETCH),
    (ApiKey::ShareAcknowledge, SHARE_ACKNOWLEDGE),
    (ApiKey::DescribeShareGroupOffsets, DESCRIBE_SHARE_GROUP_OFFSETS),
    (ApiKey::AlterShareGroupOffsets, ALTER_SHARE_GROUP_OFFSETS),
    (ApiKey::DeleteShareGroupOffsets, DELETE_SHARE_GROUP_OFFSETS),
];

static CONSUMER_GROUP_HEARTBEAT: &[Field] = &[
    STR,                       // group_id
    STR,                       // member_id
    I32,                       // member_epoch
    STR,                       // instance_id
    STR,                       // rack_id
    I32,                       // rebalance_timeout_ms
    STRS,                      // subscribed_topic_names
    STR.from(1),               // subscribed_topic_regex
    STR,                       // server_assignor
    structs(TOPIC_PARTITIONS), // topic_partitions
];

static TOPIC_PARTITIONS: &[Field] = &[
    UUID, // topic_id
    I32S, // partitions
];

static GROUP_DESCRIBE: &[Field] = &[
    STRS, // group_ids
    BOOL, // include_authorized_operations
];

static SHARE_GROUP_HEARTBEAT: &[Field] = &[
    STR,  // group_id
    STR,  // member_id
    I32,  // member_epoch
    STR,  // rack_id
    STRS, // subscribed_topic_names
];

static SHARE_FETCH: &[Field] = &[
    STR,                         // group_id
    STR,                         // member_id
    I32,                         // share_session_epoch
    I32,                         // max_wait_ms
    I32,                         // min_bytes
    I32,                         // max_bytes
    I32,                         // max_records
    I32,                         // batch_size
    I8.from(2),                  // share_acquire_mode
    BOOL.from(2),                // is_renew_ack
    structs(ACKNOWLEDGED_TOPIC), // topics
    structs(TOPIC_PARTITIONS),   // forgotten_topics_data
];

static SHARE_ACKNOWLEDGE: &[Field] = &[
    STR,                         // group_id
    STR,                         // member_id
    I32,                         // share_session_epoch
    BOOL.from(2),                // is_renew_ack
    structs(ACKNOWLEDGED_TOPIC), // topics
];

static ACKNOWLEDGED_TOPIC: &[Field] = &[
    UUID,                            // topic_id
    structs(ACKNOWLEDGED_PARTITION), // partitions
];

static ACKNOWLEDGED_PARTITION: &[Field] = &[
    I32,                            // partition_index
    structs(ACKNOWLEDGEMENT_BATCH), // acknowledgement_batches
];

static ACKNOWLEDGEMENT_BATCH: &[Field] = &[
    I64,                                // first_offset
    I64,                                // last_offset
    field(Kind::List(&Kind::Fixed(1))), // acknowledge_types
];

static DESCRIBE_SHARE_GROUP_OFFSETS: &[Field] = &[
    structs(DESCRIBED_GROUP), // groups
];

static DESCRIBED_GROUP: &[Field] = &[
    STR,                      // group_id
    structs(DESCRIBED_TOPIC), // topics
];

static DESCRIBED_TOPIC: &[Field] = &[
    STR,  // topic_name
    I32S, // partitions
];

static ALTER_SHARE_GROUP_OFFSETS: &[Field] = &[
    STR,                    // group_id
    structs(ALTERED_TOPIC), // topics
];

static ALTERED_TOPIC: &[Field] = &[
    STR,                        // topic_name
    structs(ALTERED_PARTITION), // partitions
];

static ALTERED_PARTITION: &[Field] = &[
    I32, // partition_index
    I64, // start_offset
];

static DELETE_SHARE_GROUP_OFFSETS: &[Field] = &[
    STR,                    // group_id
    structs(DELETED_TOPIC), // topics
];

static DELETED_TOPIC: &[Field] = &[
    STR, // topic_name
];
