//! Like [`super::requests`], for the responses that a mirror gets from its source.

use super::Field;
use super::requests::{BOOL, BYTES, I8, I16, I32, I32S, I64, STR, STRS, UUID, structs, structure};
use crate::ApiKey;

pub(super) static TABLE: &[(ApiKey, &[Field])] = &[
    (ApiKey::Fetch, FETCH),
    (ApiKey::ListOffsets, LIST_OFFSETS),
    (ApiKey::Metadata, METADATA),
    (ApiKey::OffsetFetch, OFFSET_FETCH),
    (ApiKey::FindCoordinator, FIND_COORDINATOR),
    (ApiKey::DescribeGroups, DESCRIBE_GROUPS),
    (ApiKey::ListGroups, LIST_GROUPS),
    (ApiKey::SaslHandshake, SASL_HANDSHAKE),
    (ApiKey::ApiVersions, API_VERSIONS),
    (ApiKey::OffsetForLeaderEpoch, OFFSET_FOR_LEADER_EPOCH),
    (ApiKey::DescribeAcls, DESCRIBE_ACLS),
    (ApiKey::DescribeConfigs, DESCRIBE_CONFIGS),
    (ApiKey::SaslAuthenticate, SASL_AUTHENTICATE),
    (ApiKey::DescribeClientQuotas, DESCRIBE_CLIENT_QUOTAS),
    (ApiKey::DescribeUserScramCredentials, DESCRIBE_USER_SCRAM_CREDENTIALS),
    (ApiKey::DescribeCluster, DESCRIBE_CLUSTER),
    (ApiKey::ConsumerGroupDescribe, CONSUMER_GROUP_DESCRIBE),
    (ApiKey::DescribeShareGroupOffsets, DESCRIBE_SHARE_GROUP_OFFSETS),
];

static FETCH: &[Field] = &[
    I32,                             // throttle_time_ms
    I16.from(7),                     // error_code
    I32.from(7),                     // session_id
    structs(FETCHED_TOPIC),          // responses
    structs(BROKER).from(16).tag(0), // node_endpoints
];

static FETCHED_TOPIC: &[Field] = &[
    STR.to(12),                 // topic
    UUID.from(13),              // topic_id
    structs(FETCHED_PARTITION), // partitions
];

static FETCHED_PARTITION: &[Field] = &[
    I32,                                    // partition_index
    I16,                                    // error_code
    I64,                                    // high_watermark
    I64,                                    // last_stable_offset
    I64.from(5),                            // log_start_offset
    structs(&[I64, I64]),                   // aborted_transactions
    I32.from(11),                           // preferred_read_replica
    BYTES,                                  // records
    structure(&[I32, I64]).from(12).tag(0), // diverging_epoch
    structure(&[I32, I32]).from(12).tag(1), // current_leader
    structure(&[I64, I32]).from(12).tag(2), // snapshot_id
];

static LIST_OFFSETS: &[Field] = &[
    I32.from(2),           // throttle_time_ms
    structs(LISTED_TOPIC), // topics
];

static LISTED_TOPIC: &[Field] = &[
    STR,                       // name
    structs(LISTED_PARTITION), // partitions
];

static LISTED_PARTITION: &[Field] = &[
    I32,         // partition_index
    I16,         // error_code
    I64,         // timestamp
    I64,         // offset
    I32.from(4), // leader_epoch
];

static METADATA: &[Field] = &[
    I32.from(3),        // throttle_time_ms
    structs(BROKER),    // brokers
    STR.from(2),        // cluster_id
    I32.from(1),        // controller_id
    structs(TOPIC),     // topics
    I32.from(8).to(10), // cluster_authorized_operations
    I16.from(13),       // error_code
];

static BROKER: &[Field] = &[
    I32,         // node_id
    STR,         // host
    I32,         // port
    STR.from(1), // rack
];

static TOPIC: &[Field] = &[
    I16,                // error_code
    STR,                // name
    UUID.from(10),      // topic_id
    BOOL.from(1),       // is_internal
    structs(PARTITION), // partitions
    I32.from(8),        // topic_authorized_operations
];

static PARTITION: &[Field] = &[
    I16,          // error_code
    I32,          // partition_index
    I32,          // leader_id
    I32.from(7),  // leader_epoch
    I32S,         // replica_nodes
    I32S,         // isr_nodes
    I32S.from(5), // offline_replicas
];

static OFFSET_FETCH: &[Field] = &[
    I32.from(3),                       // throttle_time_ms
    structs(COMMITTED_TOPIC).to(7),    // topics
    I16.from(2).to(7),                 // error_code
    structs(COMMITTING_GROUP).from(8), // groups
];

static COMMITTING_GROUP: &[Field] = &[
    STR,                      // group_id
    structs(COMMITTED_TOPIC), // topics
    I16,                      // error_code
];

static COMMITTED_TOPIC: &[Field] = &[
    STR.to(9),                    // name
    UUID.from(10),                // topic_id
    structs(COMMITTED_PARTITION), // partitions
];

static COMMITTED_PARTITION: &[Field] = &[
    I32,         // partition_index
    I64,         // committed_offset
    I32.from(5), // committed_leader_epoch
    STR,         // metadata
    I16,         // error_code
];

static FIND_COORDINATOR: &[Field] = &[
    I32.from(1),                  // throttle_time_ms
    I16.to(3),                    // error_code
    STR.from(1).to(3),            // error_message
    I32.to(3),                    // node_id
    STR.to(3),                    // host
    I32.to(3),                    // port
    structs(COORDINATOR).from(4), // coordinators
];

static COORDINATOR: &[Field] = &[
    STR, // key
    I32, // node_id
    STR, // host
    I32, // port
    I16, // error_code
    STR, // error_message
];

static DESCRIBE_GROUPS: &[Field] = &[
    I32.from(1),            // throttle_time_ms
    structs(CLASSIC_GROUP), // groups
];

static CLASSIC_GROUP: &[Field] = &[
    I16,                     // error_code
    STR.from(6),             // error_message
    STR,                     // group_id
    STR,                     // group_state
    STR,                     // protocol_type
    STR,                     // protocol_data
    structs(CLASSIC_MEMBER), // members
    I32.from(3),             // authorized_operations
];

static CLASSIC_MEMBER: &[Field] = &[
    STR,         // member_id
    STR.from(4), // group_instance_id
    STR,         // client_id
    STR,         // client_host
    BYTES,       // member_metadata
    BYTES,       // member_assignment
];

static LIST_GROUPS: &[Field] = &[
    I32.from(1),           // throttle_time_ms
    I16,                   // error_code
    structs(LISTED_GROUP), // groups
];

static LISTED_GROUP: &[Field] = &[
    STR,         // group_id
    STR,         // protocol_type
    STR.from(4), // group_state
    STR.from(5), // group_type
];

static SASL_HANDSHAKE: &[Field] = &[
    I16,  // error_code
    STRS, // mechanisms
];

static API_VERSIONS: &[Field] = &[
    I16,                                      // error_code
    structs(&[I16, I16, I16]),                // api_keys
    I32.from(1),                              // throttle_time_ms
    structs(&[STR, I16, I16]).from(3).tag(0), // supported_features
    I64.from(3).tag(1),                       // finalized_features_epoch
    structs(&[STR, I16, I16]).from(3).tag(2), // finalized_features
    BOOL.from(3).tag(3),                      // zk_migration_ready
];

static OFFSET_FOR_LEADER_EPOCH: &[Field] = &[
    I32,                  // throttle_time_ms
    structs(EPOCH_TOPIC), // topics
];

static EPOCH_TOPIC: &[Field] = &[
    STR,                // topic
    structs(EPOCH_END), // partitions
];

static EPOCH_END: &[Field] = &[
    I16, // error_code
    I32, // partition
    I32, // leader_epoch
    I64, // end_offset
];

static DESCRIBE_ACLS: &[Field] = &[
    I32,                   // throttle_time_ms
    I16,                   // error_code
    STR,                   // error_message
    structs(ACL_RESOURCE), // resources
];

static ACL_RESOURCE: &[Field] = &[
    I8,                           // resource_type
    STR,                          // resource_name
    I8,                           // pattern_type
    structs(&[STR, STR, I8, I8]), // acls
];

static DESCRIBE_CONFIGS: &[Field] = &[
    I32,                      // throttle_time_ms
    structs(CONFIG_RESOURCE), // results
];

static CONFIG_RESOURCE: &[Field] = &[
    I16,             // error_code
    STR,             // error_message
    I8,              // resource_type
    STR,             // resource_name
    structs(CONFIG), // configs
];

static CONFIG: &[Field] = &[
    STR,                      // name
    STR,                      // value
    BOOL,                     // read_only
    I8,                       // config_source
    BOOL,                     // is_sensitive
    structs(&[STR, STR, I8]), // synonyms
    I8.from(3),               // config_type
    STR.from(3),              // documentation
];

static SASL_AUTHENTICATE: &[Field] = &[
    I16,         // error_code
    STR,         // error_message
    BYTES,       // auth_bytes
    I64.from(1), // session_lifetime_ms
];

static DESCRIBE_CLIENT_QUOTAS: &[Field] = &[
    I32,                  // throttle_time_ms
    I16,                  // error_code
    STR,                  // error_message
    structs(QUOTA_ENTRY), // entries
];

static QUOTA_ENTRY: &[Field] = &[
    structs(&[STR, STR]), // entity
    structs(&[STR, I64]), // values, which are doubles
];

static DESCRIBE_USER_SCRAM_CREDENTIALS: &[Field] = &[
    I32,                 // throttle_time_ms
    I16,                 // error_code
    STR,                 // error_message
    structs(SCRAM_USER), // results
];

static SCRAM_USER: &[Field] = &[
    STR,                 // user
    I16,                 // error_code
    STR,                 // error_message
    structs(&[I8, I32]), // credential_infos
];

static DESCRIBE_CLUSTER: &[Field] = &[
    I32,                                          // throttle_time_ms
    I16,                                          // error_code
    STR,                                          // error_message
    I8.from(1),                                   // endpoint_type
    STR,                                          // cluster_id
    I32,                                          // controller_id
    structs(&[I32, STR, I32, STR, BOOL.from(2)]), // brokers
    I32,                                          // cluster_authorized_operations
];

static CONSUMER_GROUP_DESCRIBE: &[Field] = &[
    I32,                     // throttle_time_ms
    structs(CONSUMER_GROUP), // groups
];

static CONSUMER_GROUP: &[Field] = &[
    I16,               // error_code
    STR,               // error_message
    STR,               // group_id
    STR,               // group_state
    I32,               // group_epoch
    I32,               // assignment_epoch
    STR,               // assignor_name
    structs(CONSUMER), // members
    I32,               // authorized_operations
];

static CONSUMER: &[Field] = &[
    STR,                   // member_id
    STR,                   // instance_id
    STR,                   // rack_id
    I32,                   // member_epoch
    STR,                   // client_id
    STR,                   // client_host
    STRS,                  // subscribed_topic_names
    STR,                   // subscribed_topic_regex
    structure(ASSIGNMENT), // assignment
    structure(ASSIGNMENT), // target_assignment
    I8.from(1),            // member_type
];

static ASSIGNMENT: &[Field] = &[
    structs(&[UUID, STR, I32S]), // topic_partitions
];

static DESCRIBE_SHARE_GROUP_OFFSETS: &[Field] = &[
    I32,                  // throttle_time_ms
    structs(SHARE_GROUP), // groups
];

static SHARE_GROUP: &[Field] = &[
    STR,                  // group_id
    structs(SHARE_TOPIC), // topics
    I16,                  // error_code
    STR,                  // error_message
];

static SHARE_TOPIC: &[Field] = &[
    STR,                      // topic_name
    UUID,                     // topic_id
    structs(SHARE_PARTITION), // partitions
];

static SHARE_PARTITION: &[Field] = &[
    I32,         // partition_index
    I64,         // start_offset
    I32,         // leader_epoch
    I64.from(1), // lag
    I16,         // error_code
    STR,         // error_message
];
