//! Like [`super::requests`], for the APIs of transaction coordinators.

use super::requests::{BOOL, I16, I32S, I64, STR, field, structs};
use super::{Field, Kind};
use crate::ApiKey;

pub(super) static TABLE: &[(ApiKey, &[Field])] = &[
    (ApiKey::AddPartitionsToTxn, ADD_PARTITIONS_TO_TXN),
    (ApiKey::AddOffsetsToTxn, ADD_OFFSETS_TO_TXN),
    (ApiKey::EndTxn, END_TXN),
    (ApiKey::DescribeTransactions, DESCRIBE_TRANSACTIONS),
    (ApiKey::ListTransactions, LIST_TRANSACTIONS),
];

static ADD_PARTITIONS_TO_TXN: &[Field] = &[
    structs(ADDING_TRANSACTION).from(4), // transactions
    STR.to(3),                           // transactional_id
    I64.to(3),                           // producer_id
    I16.to(3),                           // producer_epoch
    structs(ADDED_TOPIC).to(3),          // topics
];

static ADDING_TRANSACTION: &[Field] = &[
    STR,                  // transactional_id
    I64,                  // producer_id
    I16,                  // producer_epoch
    BOOL,                 // verify_only
    structs(ADDED_TOPIC), // topics
];

static ADDED_TOPIC: &[Field] = &[
    STR,  // name
    I32S, // partitions
];

static ADD_OFFSETS_TO_TXN: &[Field] = &[
    STR, // transactional_id
    I64, // producer_id
    I16, // producer_epoch
    STR, // group_id
];

static END_TXN: &[Field] = &[
    STR,  // transactional_id
    I64,  // producer_id
    I16,  // producer_epoch
    BOOL, // committed
];

static DESCRIBE_TRANSACTIONS: &[Field] = &[
    field(Kind::List(&Kind::Str)), // transactional_ids
];

static LIST_TRANSACTIONS: &[Field] = &[
    field(Kind::List(&Kind::Str)),      // state_filters
    field(Kind::List(&Kind::Fixed(8))), // producer_id_filters
    I64.from(1),                        // duration_filter
    STR.from(2),                        // transactional_id_pattern
];
