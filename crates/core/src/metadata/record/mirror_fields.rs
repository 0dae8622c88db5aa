//! The fields of the records about mirrors.

use norn_protocol::types::Offset;

use super::super::mirror_notes::{Exclusions, NoteKind};
use super::super::mirrors::{Mirror, MirrorOptions, MirrorRecord, MirrorStage, Mirrored};
use super::Record;
use super::acl_fields::AclFields;
use super::fields::Invalid;
use super::values::{bytes, topic, uuid};
use crate::Millis;

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct MirrorFields {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, optional, tag = "2")]
    definition: Option<DefinitionFields>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct DefinitionFields {
    #[prost(bytes = "vec", tag = "1")]
    id: Vec<u8>,
    #[prost(string, tag = "2")]
    source_cluster: String,
    #[prost(uint64, tag = "3")]
    epoch: u64,
    #[prost(string, optional, tag = "4")]
    addresses: Option<String>,
    #[prost(string, tag = "5")]
    topics: String,
    #[prost(string, tag = "6")]
    groups: String,
    #[prost(bool, tag = "7")]
    acls: bool,
    #[prost(uint64, optional, tag = "8")]
    rate: Option<u64>,
    #[prost(bool, tag = "9")]
    was_promoted: bool,
}

impl From<&Record> for MirrorFields {
    fn from(record: &Record) -> Self {
        let Record::Mirror(MirrorRecord::Mirror { name, mirror }) = record else {
            unreachable!("{} has other fields", record.name())
        };
        let definition = mirror.as_deref().cloned().map(
            |Mirror { id, source_cluster, options, epoch, was_promoted, .. }| {
                let MirrorOptions { from: addresses, topics, groups, acls, rate } = options;
                let id = id.as_bytes().to_vec();
                DefinitionFields {
                    id,
                    source_cluster,
                    epoch,
                    was_promoted,
                    addresses,
                    topics,
                    groups,
                    acls,
                    rate,
                }
            },
        );
        MirrorFields { name: name.clone(), definition }
    }
}

impl TryFrom<MirrorFields> for Record {
    type Error = Invalid;

    fn try_from(fields: MirrorFields) -> Result<Record, Invalid> {
        let MirrorFields { name, definition } = fields;
        let mirror = match definition {
            None => None,
            Some(DefinitionFields {
                id,
                source_cluster,
                epoch,
                was_promoted,
                addresses,
                topics,
                groups,
                acls,
                rate,
            }) => {
                let options = MirrorOptions { from: addresses, topics, groups, acls, rate };
                Some(Box::new(Mirror {
                    name: name.clone(),
                    id: uuid(&id)?,
                    source_cluster,
                    options,
                    epoch,
                    was_promoted,
                }))
            }
        };
        Ok(Record::Mirror(MirrorRecord::Mirror { name, mirror }))
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct MirroredTopicFields {
    #[prost(bytes = "vec", tag = "1")]
    id: Vec<u8>,
    #[prost(message, optional, tag = "2")]
    origin: Option<OriginFields>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct OriginFields {
    #[prost(string, tag = "1")]
    mirror: String,
    #[prost(bytes = "vec", tag = "2")]
    source_id: Vec<u8>,
    #[prost(int64, tag = "3")]
    caught_up_at: i64,
    #[prost(bool, tag = "4")]
    may_lack_tombstones: bool,
    #[prost(string, optional, tag = "5")]
    halt: Option<String>,
    #[prost(message, optional, tag = "6")]
    promotion: Option<PromotionFields>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct PromotionFields {
    #[prost(bool, tag = "1")]
    is_forced: bool,
    #[prost(int64, repeated, tag = "2")]
    ends: Vec<i64>,
}

impl From<&Record> for MirroredTopicFields {
    fn from(record: &Record) -> Self {
        let Record::Mirror(MirrorRecord::Topic { id, origin }) = record else {
            unreachable!("{} has other fields", record.name())
        };
        let origin = origin.as_ref().map(|origin| OriginFields {
            mirror: origin.mirror.clone(),
            source_id: bytes(origin.source_id),
            caught_up_at: origin.caught_up_at.0,
            may_lack_tombstones: origin.may_lack_tombstones,
            halt: origin.halt().map(str::to_owned),
            promotion: match &origin.stage {
                MirrorStage::Promoted { is_forced, ends } => Some(PromotionFields {
                    is_forced: *is_forced,
                    ends: ends.iter().map(|end| end.0).collect(),
                }),
                _ => None,
            },
        });
        MirroredTopicFields { id: bytes(*id), origin }
    }
}

impl TryFrom<MirroredTopicFields> for Record {
    type Error = Invalid;

    fn try_from(fields: MirroredTopicFields) -> Result<Record, Invalid> {
        let origin = fields.origin.map(origin).transpose()?;
        Ok(Record::Mirror(MirrorRecord::Topic { id: topic(&fields.id)?, origin }))
    }
}

fn origin(fields: OriginFields) -> Result<Mirrored, Invalid> {
    let stage = match (fields.halt, fields.promotion) {
        (None, None) => MirrorStage::Copying,
        (Some(reason), None) => MirrorStage::Halted { reason },
        (None, Some(PromotionFields { is_forced, ends })) => {
            MirrorStage::Promoted { is_forced, ends: ends.into_iter().map(Offset).collect() }
        }
        (Some(_), Some(_)) => return Err(Invalid("its topic is both halted and promoted".to_owned())),
    };
    Ok(Mirrored {
        mirror: fields.mirror,
        source_id: topic(&fields.source_id)?,
        stage,
        caught_up_at: Millis(fields.caught_up_at),
        may_lack_tombstones: fields.may_lack_tombstones,
    })
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct MirroredAclFields {
    #[prost(message, optional, tag = "1")]
    acl: Option<AclFields>,
    #[prost(string, optional, tag = "2")]
    mirror: Option<String>,
}

impl From<&Record> for MirroredAclFields {
    fn from(record: &Record) -> Self {
        let Record::Mirror(MirrorRecord::Acl { acl, mirror }) = record else {
            unreachable!("{} has other fields", record.name())
        };
        let acl = AclFields::from(&Record::Acl { acl: acl.clone(), is_removed: false });
        MirroredAclFields { acl: Some(acl), mirror: mirror.clone() }
    }
}

impl TryFrom<MirroredAclFields> for Record {
    type Error = Invalid;

    fn try_from(fields: MirroredAclFields) -> Result<Record, Invalid> {
        let MirroredAclFields { acl, mirror } = fields;
        match acl.map(Record::try_from).transpose()? {
            Some(Record::Acl { acl, is_removed: false }) => {
                Ok(Record::Mirror(MirrorRecord::Acl { acl, mirror }))
            }
            _ => Err(Invalid("it names no ACL".to_owned())),
        }
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct MirrorExclusionsFields {
    #[prost(string, tag = "1")]
    mirror: String,
    #[prost(string, tag = "2")]
    topics: String,
    #[prost(string, tag = "3")]
    groups: String,
}

impl From<&Record> for MirrorExclusionsFields {
    fn from(record: &Record) -> Self {
        let Record::Mirror(MirrorRecord::Exclusions { mirror, exclusions }) = record else {
            unreachable!("{} has other fields", record.name())
        };
        let Exclusions { topics, groups } = exclusions.clone();
        MirrorExclusionsFields { mirror: mirror.clone(), topics, groups }
    }
}

impl TryFrom<MirrorExclusionsFields> for Record {
    type Error = Invalid;

    fn try_from(fields: MirrorExclusionsFields) -> Result<Record, Invalid> {
        let MirrorExclusionsFields { mirror, topics, groups } = fields;
        Ok(Record::Mirror(MirrorRecord::Exclusions { mirror, exclusions: Exclusions { topics, groups } }))
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct MirrorNoteFields {
    #[prost(string, tag = "1")]
    mirror: String,
    #[prost(uint32, tag = "2")]
    kind: u32,
    #[prost(string, tag = "3")]
    subject: String,
    #[prost(bool, tag = "4")]
    is_removed: bool,
}

impl From<&Record> for MirrorNoteFields {
    fn from(record: &Record) -> Self {
        let Record::Mirror(MirrorRecord::Note { mirror, kind, subject, is_removed }) = record else {
            unreachable!("{} has other fields", record.name())
        };
        let kind = match kind {
            NoteKind::Accepted => 1,
            NoteKind::Deleted => 2,
            NoteKind::Skipped => 3,
        };
        MirrorNoteFields { mirror: mirror.clone(), kind, subject: subject.clone(), is_removed: *is_removed }
    }
}

impl TryFrom<MirrorNoteFields> for Record {
    type Error = Invalid;

    fn try_from(fields: MirrorNoteFields) -> Result<Record, Invalid> {
        let MirrorNoteFields { mirror, kind, subject, is_removed } = fields;
        let kind = match kind {
            1 => NoteKind::Accepted,
            2 => NoteKind::Deleted,
            3 => NoteKind::Skipped,
            other => return Err(Invalid(format!("its kind {other} is unknown"))),
        };
        Ok(Record::Mirror(MirrorRecord::Note { mirror, kind, subject, is_removed }))
    }
}
