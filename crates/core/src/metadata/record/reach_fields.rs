//! The fields of the record that says whether a broker can access the object store.

use norn_protocol::types::{BrokerEpoch, NodeId};

use super::super::reach::ReachReport;
use super::Record;
use super::fields::Invalid;
use super::values::uuid;

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct TierReachFields {
    #[prost(int32, tag = "1")]
    node: i32,
    #[prost(message, optional, tag = "2")]
    report: Option<ReportFields>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ReportFields {
    #[prost(bytes = "vec", tag = "1")]
    store: Vec<u8>,
    #[prost(int64, tag = "2")]
    broker_epoch: i64,
    #[prost(bool, tag = "3")]
    is_found: bool,
}

impl From<&Record> for TierReachFields {
    fn from(record: &Record) -> Self {
        let Record::TierReach { node, report } = record else {
            unreachable!("{} has other fields", record.name())
        };
        let report = report.map(|report| ReportFields {
            store: report.store.as_bytes().to_vec(),
            broker_epoch: report.broker_epoch.0,
            is_found: report.is_found,
        });
        TierReachFields { node: node.0, report }
    }
}

impl TryFrom<TierReachFields> for Record {
    type Error = Invalid;

    fn try_from(fields: TierReachFields) -> Result<Record, Invalid> {
        let node = NodeId(fields.node);
        let Some(ReportFields { store, broker_epoch, is_found }) = fields.report else {
            return Ok(Record::TierReach { node, report: None });
        };
        let report = ReachReport { store: uuid(&store)?, broker_epoch: BrokerEpoch(broker_epoch), is_found };
        Ok(Record::TierReach { node, report: Some(report) })
    }
}
