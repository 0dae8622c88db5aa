//! The fields of the record about a topic's wanted placement.

use norn_protocol::types::PartitionIndex;

use super::super::WantedPlacement;
use super::Record;
use super::fields::Invalid;
use super::values::{bytes, topic};

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct TopicPlacementFields {
    #[prost(bytes = "vec", tag = "1")]
    id: Vec<u8>,
    #[prost(uint32, tag = "2")]
    factor: u32,
    #[prost(uint32, tag = "3")]
    factor_min: u32,
    #[prost(int32, repeated, tag = "4")]
    manual: Vec<i32>,
}

impl From<&Record> for TopicPlacementFields {
    fn from(record: &Record) -> Self {
        let Record::TopicPlacement { id, placement } = record else {
            unreachable!("{} has other fields", record.name())
        };
        TopicPlacementFields {
            id: bytes(*id),
            factor: placement.factor as u32,
            factor_min: placement.factor_min as u32,
            manual: placement.manual.iter().map(|index| index.0).collect(),
        }
    }
}

impl TryFrom<TopicPlacementFields> for Record {
    type Error = Invalid;

    fn try_from(fields: TopicPlacementFields) -> Result<Record, Invalid> {
        let TopicPlacementFields { id, factor, factor_min, manual } = fields;
        if !(1..=factor).contains(&factor_min) {
            return Err(Invalid("its replication factors contradict each other".to_owned()));
        }
        if !manual.is_sorted_by(|one, next| one < next) {
            return Err(Invalid("its partitions are not in order".to_owned()));
        }

        let placement = WantedPlacement {
            factor: factor as usize,
            factor_min: factor_min as usize,
            manual: manual.into_iter().map(PartitionIndex).collect(),
        };
        Ok(Record::TopicPlacement { id: topic(&id)?, placement })
    }
}
