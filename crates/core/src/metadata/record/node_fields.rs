//! The fields of the records about changes of nodes.

use norn_protocol::types::{NodeId, PartitionId, PartitionIndex};

use super::super::node_changes::{Balance, Departure, NodeChanges};
use super::super::retention_defaults::RetentionDefaults;
use super::Record;
use super::fields::Invalid;
use super::values::{bytes, topic};

/// Each value is encoded as its index in this array.
const DEPARTURES: [Departure; 3] = [Departure::Draining, Departure::Stopping, Departure::Removed];
const BALANCES: [Balance; 3] = [Balance::Idle, Balance::Running, Balance::Cancelled];

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct NodeChangesFields {
    #[prost(message, repeated, tag = "1")]
    departures: Vec<DepartureFields>,
    #[prost(uint32, tag = "2")]
    balance: u32,
    #[prost(uint64, tag = "3")]
    balances: u64,
    #[prost(message, repeated, tag = "4")]
    moves: Vec<MoveFields>,
    /// Empty below feature level 9.
    #[prost(int32, repeated, tag = "5")]
    drained: Vec<i32>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct DepartureFields {
    #[prost(int32, tag = "1")]
    node: i32,
    #[prost(uint32, tag = "2")]
    stage: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
struct MoveFields {
    #[prost(bytes = "vec", tag = "1")]
    topic: Vec<u8>,
    #[prost(int32, tag = "2")]
    index: i32,
    #[prost(int32, repeated, tag = "3")]
    target: Vec<i32>,
}

fn number_of<T: PartialEq>(all: &[T], value: &T) -> u32 {
    all.iter().position(|listed| listed == value).expect("each value is listed") as u32
}

fn value_of<T: Copy>(all: &[T], number: u32) -> Result<T, Invalid> {
    all.get(number as usize).copied().ok_or_else(|| Invalid(format!("stage {number} is unknown")))
}

impl From<&Record> for NodeChangesFields {
    fn from(record: &Record) -> Self {
        let Record::NodeChanges(changes) = record else { unreachable!("{} has other fields", record.name()) };
        let departures = changes.departures.iter();
        let moves = changes.moves.iter().map(|(id, target)| MoveFields {
            topic: bytes(id.topic),
            index: id.index.0,
            target: target.iter().map(|node| node.0).collect(),
        });
        NodeChangesFields {
            departures: departures
                .map(|(node, stage)| DepartureFields { node: node.0, stage: number_of(&DEPARTURES, stage) })
                .collect(),
            balance: number_of(&BALANCES, &changes.balance),
            balances: changes.balances,
            moves: moves.collect(),
            drained: changes.drained.iter().map(|node| node.0).collect(),
        }
    }
}

impl TryFrom<NodeChangesFields> for Record {
    type Error = Invalid;

    fn try_from(fields: NodeChangesFields) -> Result<Record, Invalid> {
        let NodeChangesFields { departures, balance, balances, moves, drained } = fields;
        let is_in_order = departures.is_sorted_by(|one, next| one.node < next.node)
            && drained.is_sorted_by(|one, next| one < next)
            && moves.is_sorted_by(|one, next| (&one.topic, one.index) < (&next.topic, next.index));
        if !is_in_order {
            return Err(Invalid("its nodes or partitions are not in order".to_owned()));
        }

        let balance = value_of(&BALANCES, balance)?;
        let drained = drained.into_iter().map(NodeId).collect();
        let mut changes = NodeChanges { balance, balances, drained, ..NodeChanges::default() };
        for DepartureFields { node, stage } in departures {
            changes.departures.insert(NodeId(node), value_of(&DEPARTURES, stage)?);
        }
        for planned in moves {
            let partition = PartitionId::new(topic(&planned.topic)?, PartitionIndex(planned.index));
            changes.moves.insert(partition, planned.target.into_iter().map(NodeId).collect());
        }
        Ok(Record::NodeChanges(changes))
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct UnregisterBrokerFields {
    #[prost(int32, tag = "1")]
    node: i32,
}

impl From<&Record> for UnregisterBrokerFields {
    fn from(record: &Record) -> Self {
        match record {
            Record::UnregisterBroker { node } => UnregisterBrokerFields { node: node.0 },
            other => unreachable!("{} has other fields", other.name()),
        }
    }
}

impl TryFrom<UnregisterBrokerFields> for Record {
    type Error = Invalid;

    fn try_from(fields: UnregisterBrokerFields) -> Result<Record, Invalid> {
        Ok(Record::UnregisterBroker { node: NodeId(fields.node) })
    }
}

/// The retention defaults in a broker's registration, from feature level 9 on.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct RetentionFields {
    #[prost(int64, optional, tag = "1")]
    ms: Option<i64>,
    #[prost(int64, optional, tag = "2")]
    bytes: Option<i64>,
    #[prost(bool, tag = "3")]
    delete: bool,
    #[prost(bool, tag = "4")]
    compact: bool,
    #[prost(int64, tag = "5")]
    tombstone_ms: i64,
    #[prost(int64, tag = "6")]
    compaction_lag_ms: i64,
    #[prost(int64, tag = "7")]
    offsets_ms: i64,
}

impl From<RetentionDefaults> for RetentionFields {
    fn from(defaults: RetentionDefaults) -> Self {
        let RetentionDefaults { ms, bytes, delete, compact, tombstone_ms, compaction_lag_ms, offsets_ms } =
            defaults;
        RetentionFields { ms, bytes, delete, compact, tombstone_ms, compaction_lag_ms, offsets_ms }
    }
}

impl From<RetentionFields> for RetentionDefaults {
    fn from(fields: RetentionFields) -> Self {
        let RetentionFields { ms, bytes, delete, compact, tombstone_ms, compaction_lag_ms, offsets_ms } =
            fields;
        RetentionDefaults { ms, bytes, delete, compact, tombstone_ms, compaction_lag_ms, offsets_ms }
    }
}
