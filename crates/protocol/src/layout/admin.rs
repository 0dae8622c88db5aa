//! Like [`super::requests`], for the APIs that only administration tools use.

use super::requests::{BOOL, BYTES, I8, I16, I32, I32S, I64, STR, UUID, field, structs};
use super::{Field, Kind};
use crate::ApiKey;

pub(super) static TABLE: &[(ApiKey, &[Field])] = &[
    (ApiKey::WriteTxnMarkers, WRITE_TXN_MARKERS),
    (ApiKey::DescribeAcls, ACL_FILTER),
    (ApiKey::CreateAcls, CREATE_ACLS),
    (ApiKey::DeleteAcls, DELETE_ACLS),
    (ApiKey::AlterReplicaLogDirs, ALTER_REPLICA_LOG_DIRS),
    (ApiKey::DescribeLogDirs, TOPIC_PARTITIONS),
    (ApiKey::CreateDelegationToken, CREATE_DELEGATION_TOKEN),
    (ApiKey::RenewDelegationToken, CHANGE_DELEGATION_TOKEN),
    (ApiKey::ExpireDelegationToken, CHANGE_DELEGATION_TOKEN),
    (ApiKey::DescribeDelegationToken, DESCRIBE_DELEGATION_TOKEN),
    (ApiKey::ElectLeaders, ELECT_LEADERS),
    (ApiKey::AlterPartitionReassignments, ALTER_PARTITION_REASSIGNMENTS),
    (ApiKey::ListPartitionReassignments, LIST_PARTITION_REASSIGNMENTS),
    (ApiKey::DescribeClientQuotas, DESCRIBE_CLIENT_QUOTAS),
    (ApiKey::AlterClientQuotas, ALTER_CLIENT_QUOTAS),
    (ApiKey::DescribeUserScramCredentials, DESCRIBE_USER_SCRAM_CREDENTIALS),
    (ApiKey::AlterUserScramCredentials, ALTER_USER_SCRAM_CREDENTIALS),
    (ApiKey::DescribeQuorum, DESCRIBE_QUORUM),
    (ApiKey::UpdateFeatures, UPDATE_FEATURES),
    (ApiKey::DescribeProducers, TOPIC_PARTITIONS),
    (ApiKey::UnregisterBroker, UNREGISTER_BROKER),
    (ApiKey::ListConfigResources, LIST_CONFIG_RESOURCES),
    (ApiKey::DescribeTopicPartitions, DESCRIBE_TOPIC_PARTITIONS),
    (ApiKey::AddRaftVoter, ADD_RAFT_VOTER),
    (ApiKey::RemoveRaftVoter, REMOVE_RAFT_VOTER),
];

/// The fields of requests that contain only partitions.
static TOPIC_PARTITIONS: &[Field] = &[structs(NAMED_PARTITIONS)];

static NAMED_PARTITIONS: &[Field] = &[
    STR,  // topic
    I32S, // partitions
];

static WRITE_TXN_MARKERS: &[Field] = &[structs(TXN_MARKER)];

static TXN_MARKER: &[Field] = &[
    I64,  // producer_id
    I16,  // producer_epoch
    BOOL, // transaction_result
    structs(NAMED_PARTITIONS),
    I32,        // coordinator_epoch
    I8.from(2), // transaction_version
];

/// DescribeAcls, and each filter of DeleteAcls; an ACL that is created has the same fields.
static ACL_FILTER: &[Field] = &[
    I8,  // resource_type_filter
    STR, // resource_name_filter
    I8,  // pattern_type_filter
    STR, // principal_filter
    STR, // host_filter
    I8,  // operation
    I8,  // permission_type
];

static CREATE_ACLS: &[Field] = &[structs(ACL_FILTER)];

static DELETE_ACLS: &[Field] = &[structs(ACL_FILTER)];

static ALTER_REPLICA_LOG_DIRS: &[Field] = &[structs(&[
    STR,                       // path
    structs(NAMED_PARTITIONS), // topics
])];

static CREATE_DELEGATION_TOKEN: &[Field] = &[
    STR.from(3),          // owner_principal_type
    STR.from(3),          // owner_principal_name
    structs(&[STR, STR]), // renewers: principal_type, principal_name
    I64,                  // max_lifetime_ms
];

static CHANGE_DELEGATION_TOKEN: &[Field] = &[
    BYTES, // hmac
    I64,   // renew_period_ms or expiry_time_period_ms
];

static DESCRIBE_DELEGATION_TOKEN: &[Field] = &[
    structs(&[STR, STR]), // owners: principal_type, principal_name
];

static ELECT_LEADERS: &[Field] = &[
    I8.from(1),                // election_type
    structs(NAMED_PARTITIONS), // topic_partitions
    I32,                       // timeout_ms
];

static ALTER_PARTITION_REASSIGNMENTS: &[Field] = &[
    I32,          // timeout_ms
    BOOL.from(1), // allow_replication_factor_change
    structs(&[
        STR, // name
        structs(&[
            I32,  // partition_index
            I32S, // replicas
        ]),
    ]),
];

static LIST_PARTITION_REASSIGNMENTS: &[Field] = &[
    I32,                       // timeout_ms
    structs(NAMED_PARTITIONS), // topics
];

static DESCRIBE_CLIENT_QUOTAS: &[Field] = &[
    structs(&[
        STR, // entity_type
        I8,  // match_type
        STR, // match
    ]),
    BOOL, // strict
];

static ALTER_CLIENT_QUOTAS: &[Field] = &[
    structs(&[
        structs(&[STR, STR]),       // entity: entity_type, entity_name
        structs(&[STR, I64, BOOL]), // ops: key, value (a double), remove
    ]),
    BOOL, // validate_only
];

static DESCRIBE_USER_SCRAM_CREDENTIALS: &[Field] = &[
    structs(&[STR]), // users: name
];

static ALTER_USER_SCRAM_CREDENTIALS: &[Field] = &[
    structs(&[
        STR, // deletions: name
        I8,  // mechanism
    ]),
    structs(&[
        STR,   // upsertions: name
        I8,    // mechanism
        I32,   // iterations
        BYTES, // salt
        BYTES, // salted_password
    ]),
];

static DESCRIBE_QUORUM: &[Field] = &[structs(&[
    STR,             // topic_name
    structs(&[I32]), // partitions: partition_index
])];

static UPDATE_FEATURES: &[Field] = &[
    I32, // timeout_ms
    structs(&[
        STR,        // feature
        I16,        // max_version_level
        BOOL.to(0), // allow_downgrade
        I8.from(1), // upgrade_type
    ]),
    BOOL.from(1), // validate_only
];

static UNREGISTER_BROKER: &[Field] = &[
    I32, // broker_id
];

static LIST_CONFIG_RESOURCES: &[Field] = &[
    field(Kind::List(&Kind::Fixed(1))).from(1), // resource_types
];

static DESCRIBE_TOPIC_PARTITIONS: &[Field] = &[
    structs(&[STR]), // topics: name
    I32,             // response_partition_limit
    field(Kind::Nullable(&[
        STR, // cursor: topic_name
        I32, // partition_index
    ])),
];

static ADD_RAFT_VOTER: &[Field] = &[
    STR,  // cluster_id
    I32,  // timeout_ms
    I32,  // voter_id
    UUID, // voter_directory_id
    structs(&[
        STR, // listeners: name
        STR, // host
        I16, // port
    ]),
    BOOL.from(1), // ack_when_committed
];

static REMOVE_RAFT_VOTER: &[Field] = &[
    STR,  // cluster_id
    I32,  // voter_id
    UUID, // voter_directory_id
];
