//! The fields of the record about the settings that a mirror has set on a topic.

use std::collections::BTreeMap;

use super::super::{CopiedSettings, MirrorRecord};
use super::Record;
use super::fields::Invalid;
use super::values::{bytes, topic};

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct CopiedSettingsFields {
    #[prost(bytes = "vec", tag = "1")]
    id: Vec<u8>,
    #[prost(string, repeated, tag = "2")]
    inherited: Vec<String>,
    #[prost(btree_map = "string, string", tag = "3")]
    optional: BTreeMap<String, String>,
}

impl From<&Record> for CopiedSettingsFields {
    fn from(record: &Record) -> Self {
        let Record::Mirror(MirrorRecord::Settings { id, copied }) = record else {
            unreachable!("{} has other fields", record.name())
        };
        let inherited = copied.inherited.iter().cloned().collect();
        CopiedSettingsFields { id: bytes(*id), inherited, optional: copied.optional.clone() }
    }
}

impl TryFrom<CopiedSettingsFields> for Record {
    type Error = Invalid;

    fn try_from(fields: CopiedSettingsFields) -> Result<Record, Invalid> {
        let CopiedSettingsFields { id, inherited, optional } = fields;
        if !inherited.is_sorted_by(|earlier, later| earlier < later) {
            return Err(Invalid("its settings are not sorted by name".to_owned()));
        }
        let copied = CopiedSettings { inherited: inherited.into_iter().collect(), optional };
        Ok(Record::Mirror(MirrorRecord::Settings { id: topic(&id)?, copied }))
    }
}
