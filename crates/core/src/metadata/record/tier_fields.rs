//! The fields of the records about tiered storage.

use norn_protocol::types::{LeaderEpoch, Offset, PartitionIndex};

use super::super::tiers::{Tier, TierOwner, TierStore};
use super::Record;
use super::fields::Invalid;
use super::values::{bytes, topic, uuid};
use crate::tier::{FencingToken, ObjectId, OwnerEpoch, Span};

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct TierFields {
    #[prost(bytes = "vec", tag = "1")]
    topic: Vec<u8>,
    #[prost(int32, tag = "2")]
    index: i32,
    #[prost(int64, tag = "3")]
    start: i64,
    #[prost(int64, tag = "4")]
    end: i64,
    #[prost(sint32, tag = "5")]
    end_epoch: i32,
    #[prost(uint64, tag = "6")]
    bytes: u64,
    #[prost(int64, tag = "7")]
    oldest_next: i64,
    #[prost(uint64, tag = "8")]
    oldest_bytes: u64,
    #[prost(int64, tag = "9")]
    oldest_ms: i64,
    #[prost(int64, tag = "10")]
    newest_ms: i64,
    #[prost(message, optional, tag = "11")]
    manifest: Option<IdFields>,
    #[prost(bool, tag = "12")]
    is_trimmed: bool,
    #[prost(bool, tag = "13")]
    is_outdated: bool,
    #[prost(uint32, tag = "14")]
    generation: u32,
    #[prost(int64, tag = "15")]
    adopted_end: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct IdFields {
    #[prost(uint64, tag = "1")]
    sequence: u64,
    #[prost(int32, tag = "2")]
    epoch: i32,
    #[prost(fixed64, tag = "3")]
    nonce: u64,
}

impl From<&Record> for TierFields {
    fn from(record: &Record) -> Self {
        let Record::Tier { topic, index, tier } = record else {
            unreachable!("{} has other fields", record.name())
        };
        TierFields {
            topic: bytes(*topic),
            index: index.0,
            start: tier.start.0,
            end: tier.end.0,
            end_epoch: tier.end_epoch.0,
            bytes: tier.bytes,
            oldest_next: tier.oldest.next.0,
            oldest_bytes: tier.oldest.bytes,
            oldest_ms: tier.oldest.newest_ms,
            newest_ms: tier.newest_ms,
            manifest: tier.manifest.map(|id| IdFields {
                sequence: id.sequence,
                epoch: id.epoch.0,
                nonce: id.nonce,
            }),
            is_trimmed: tier.is_trimmed,
            is_outdated: tier.is_outdated,
            generation: tier.generation,
            adopted_end: tier.adopted_end.0,
        }
    }
}

impl TryFrom<TierFields> for Record {
    type Error = Invalid;

    fn try_from(fields: TierFields) -> Result<Record, Invalid> {
        let id =
            |id: IdFields| ObjectId { sequence: id.sequence, epoch: LeaderEpoch(id.epoch), nonce: id.nonce };
        let tier = Tier {
            start: Offset(fields.start),
            end: Offset(fields.end),
            end_epoch: LeaderEpoch(fields.end_epoch),
            bytes: fields.bytes,
            oldest: Span {
                next: Offset(fields.oldest_next),
                bytes: fields.oldest_bytes,
                newest_ms: fields.oldest_ms,
            },
            newest_ms: fields.newest_ms,
            manifest: fields.manifest.map(id),
            is_trimmed: fields.is_trimmed,
            is_outdated: fields.is_outdated,
            generation: fields.generation,
            adopted_end: Offset(fields.adopted_end),
        };
        Ok(Record::Tier { topic: topic(&fields.topic)?, index: PartitionIndex(fields.index), tier })
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct TierStoreFields {
    #[prost(bytes = "vec", tag = "1")]
    id: Vec<u8>,
    #[prost(uint64, tag = "2")]
    fencing_token: u64,
    #[prost(bool, tag = "3")]
    is_superseded: bool,
    #[prost(bool, tag = "4")]
    is_inherited: bool,
}

impl From<&Record> for TierStoreFields {
    fn from(record: &Record) -> Self {
        let Record::TierStore(store) = record else { unreachable!("{} has other fields", record.name()) };
        TierStoreFields {
            id: store.id.as_bytes().to_vec(),
            fencing_token: store.fencing_token.0,
            is_superseded: store.is_superseded,
            is_inherited: store.is_inherited,
        }
    }
}

impl TryFrom<TierStoreFields> for Record {
    type Error = Invalid;

    fn try_from(fields: TierStoreFields) -> Result<Record, Invalid> {
        let TierStoreFields { id, fencing_token, is_superseded, is_inherited } = fields;
        Ok(Record::TierStore(TierStore {
            id: uuid(&id)?,
            fencing_token: FencingToken(fencing_token),
            is_superseded,
            is_inherited,
        }))
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct DeletedTierFields {
    #[prost(bytes = "vec", tag = "1")]
    topic: Vec<u8>,
    #[prost(bool, tag = "2")]
    is_purged: bool,
}

impl From<&Record> for DeletedTierFields {
    fn from(record: &Record) -> Self {
        let Record::DeletedTier { topic, is_purged } = record else {
            unreachable!("{} has other fields", record.name())
        };
        DeletedTierFields { topic: bytes(*topic), is_purged: *is_purged }
    }
}

impl TryFrom<DeletedTierFields> for Record {
    type Error = Invalid;

    fn try_from(fields: DeletedTierFields) -> Result<Record, Invalid> {
        Ok(Record::DeletedTier { topic: topic(&fields.topic)?, is_purged: fields.is_purged })
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct TierOwnerFields {
    #[prost(uint64, tag = "1")]
    number: u64,
    #[prost(fixed64, tag = "2")]
    nonce: u64,
    #[prost(bool, tag = "3")]
    has_yielded: bool,
}

impl From<&Record> for TierOwnerFields {
    fn from(record: &Record) -> Self {
        let Record::TierOwner(owner) = record else { unreachable!("{} has other fields", record.name()) };
        TierOwnerFields {
            number: owner.epoch.number,
            nonce: owner.epoch.nonce,
            has_yielded: owner.has_yielded,
        }
    }
}

impl TryFrom<TierOwnerFields> for Record {
    type Error = Invalid;

    fn try_from(fields: TierOwnerFields) -> Result<Record, Invalid> {
        let epoch = OwnerEpoch::new(fields.number, fields.nonce);
        Ok(Record::TierOwner(TierOwner { epoch, has_yielded: fields.has_yielded }))
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct TierPurgeFields {
    #[prost(bytes = "vec", tag = "1")]
    topic: Vec<u8>,
    #[prost(int64, optional, tag = "2")]
    before_ms: Option<i64>,
}

impl From<&Record> for TierPurgeFields {
    fn from(record: &Record) -> Self {
        let Record::TierPurge { topic, before_ms } = record else {
            unreachable!("{} has other fields", record.name())
        };
        TierPurgeFields { topic: bytes(*topic), before_ms: *before_ms }
    }
}

impl TryFrom<TierPurgeFields> for Record {
    type Error = Invalid;

    fn try_from(fields: TierPurgeFields) -> Result<Record, Invalid> {
        Ok(Record::TierPurge { topic: topic(&fields.topic)?, before_ms: fields.before_ms })
    }
}
