//! The value of a committed offset (`OffsetCommitValue`).

use std::sync::Arc;

use bytes::Bytes;
use norn_protocol::{LeaderEpoch, Offset, TopicId};
use serde::{Deserialize, Serialize};

use super::RecordError;
use crate::Millis;
use crate::record_format::{Reader, Writer};

const VERSION_MAX: i16 = 4;
const NO_EXPIRY: i64 = -1;
const TOPIC_ID_TAG: u32 = 0;
/// The tag of a copied offset's mark. It lies far above Kafka's tags.
const MARK_TAG: u32 = 30_000;

/// Identifies when a mirror read an offset at its source: the supervisor epoch, and the polling round within that epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CopyMark {
    pub epoch: u64,
    pub round: u64,
}

/// A committed offset with its metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetValue {
    pub offset: Offset,
    /// The epoch of the last consumed record; `LeaderEpoch::NONE` if the client did not send it.
    pub leader_epoch: LeaderEpoch,
    pub metadata: Arc<str>,
    pub committed_at: Millis,
    /// Set only by old clients that chose their own retention (OffsetCommit 2 to 4).
    pub expires_at: Option<Millis>,
    /// Distinguishes a topic from a later one with its name; `TopicId::NONE` if the record has no id.
    pub topic_id: TopicId,
}

impl OffsetValue {
    /// Encodes version 4, which has the topic's id. Without an id it is version 3, for readers older than Kafka 4.2.
    /// With an expiry it is version 1, the only one that has it.
    pub(super) fn encode(&self) -> Bytes {
        match (self.expires_at, self.topic_id) {
            (Some(expires_at), _) => {
                let mut writer = Writer::new(1);
                writer.i64(self.offset.0);
                writer.string(&self.metadata);
                writer.i64(self.committed_at.0);
                writer.i64(expires_at.0);
                writer.finish()
            }
            (None, TopicId::NONE) => {
                let mut writer = Writer::new(3);
                writer.i64(self.offset.0);
                writer.i32(self.leader_epoch.0);
                writer.string(&self.metadata);
                writer.i64(self.committed_at.0);
                writer.finish()
            }
            (None, _) => self.encode_with_tags(None),
        }
    }

    pub(super) fn encode_with_tags(&self, mark: Option<CopyMark>) -> Bytes {
        let mut writer = Writer::new(4);
        writer.i64(self.offset.0);
        writer.i32(self.leader_epoch.0);
        writer.compact_string(&self.metadata);
        writer.i64(self.committed_at.0);
        let id = self.topic_id.0.as_bytes();
        match mark {
            None => writer.tagged_uuid(TOPIC_ID_TAG, id),
            Some(CopyMark { epoch, round }) => {
                let mark = [epoch.to_be_bytes(), round.to_be_bytes()].concat();
                writer.tags(&[(TOPIC_ID_TAG, id.to_vec()), (MARK_TAG, mark)]);
            }
        }
        writer.finish()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<(OffsetValue, Option<CopyMark>), RecordError> {
        let mut reader = Reader::new(bytes);
        let version = reader.i16()?;
        if !(0..=VERSION_MAX).contains(&version) {
            return Err(RecordError::UnknownVersion { format: "OffsetCommitValue", version });
        }

        let flexible = version >= 4;
        let offset = Offset(reader.i64()?);
        let leader_epoch = if version >= 3 { LeaderEpoch(reader.i32()?) } else { LeaderEpoch::NONE };
        let metadata = reader.string(flexible)?;
        let committed_at = Millis(reader.i64()?);
        let expires_at = if version == 1 { Some(reader.i64()?).filter(|&at| at != NO_EXPIRY) } else { None };
        let mut topic_id = TopicId::NONE;
        let mut mark = None;
        reader.tags(flexible, |tag, field| {
            match tag {
                TOPIC_ID_TAG => topic_id = TopicId(field.uuid()?),
                MARK_TAG => mark = Some(CopyMark { epoch: field.i64()? as u64, round: field.i64()? as u64 }),
                _ => {}
            }
            Ok(())
        })?;
        let expires_at = expires_at.map(Millis);
        Ok((OffsetValue { offset, leader_epoch, metadata, committed_at, expires_at, topic_id }, mark))
    }
}
