//! The acknowledgements of one request for one partition.

use norn_protocol::{ErrorCode, types::Offset};

use super::runs::{Offsets, count};

/// The type of a member's acknowledgement for an acquired record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AckType {
    /// The offset has no record, since compaction has removed it.
    Gap,
    Accept,
    Release,
    Reject,
}

/// The reason why none of the acknowledgements takes effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AckError {
    #[error("Acknowledged offsets must be at least 0, ascend, and not overlap.")]
    Offsets,
    #[error("A batch of acknowledgements needs one type, or one for each of its offsets.")]
    Count,
    #[error(
        "{0} is not a valid acknowledgement type: use 0 (gap), 1 (accept), 2 (release), 3 (reject), or \
         with IsRenewAck 4 (renew)."
    )]
    Type(i8),
    #[error(
        "This share session holds no lock on offset {0}: it has expired (share.record.lock.duration.ms), the record is \
         acknowledged already, or the session or the leader has changed."
    )]
    NotLocked(Offset),
}

impl AckError {
    pub fn code(self) -> ErrorCode {
        match self {
            AckError::Offsets | AckError::Count | AckError::Type(_) => ErrorCode::InvalidRequest,
            AckError::NotLocked(_) => ErrorCode::InvalidRecordState,
        }
    }
}

/// The type of acknowledgement that extends a lock (KIP-1222).
const RENEW: i8 = 4;

/// Ascending ranges that do not overlap. Each has the type that ends its locks, or `None` if they are renewed.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Acks(Vec<(Offsets, Option<AckType>)>);

impl Acks {
    /// Parses the acknowledgement batches of a request. Each has a first offset, a last offset, and the types.
    pub fn parse<'a>(batches: impl IntoIterator<Item = (i64, i64, &'a [i8])>) -> Result<Acks, AckError> {
        let acks = Acks::parse_with_renewals(batches)?;
        if acks.has_renewals() { Err(AckError::Type(RENEW)) } else { Ok(acks) }
    }

    /// As [`parse`](Self::parse), for a request that has announced renewals.
    pub fn parse_with_renewals<'a>(
        batches: impl IntoIterator<Item = (i64, i64, &'a [i8])>,
    ) -> Result<Acks, AckError> {
        let mut acks = Acks::default();
        for (first, last, types) in batches {
            let lowest = acks.0.last().map_or(0, |(before, _)| before.end.0);
            if first < lowest || last < first || last == i64::MAX {
                return Err(AckError::Offsets);
            }
            let offsets = Offset(first)..Offset(last + 1);
            match types {
                [code] => acks.push(offsets, *code)?,
                _ if types.len() != count(&offsets) => return Err(AckError::Count),
                _ => {
                    for (at, code) in (first..=last).zip(types) {
                        acks.push(Offset(at)..Offset(at + 1), *code)?;
                    }
                }
            }
        }
        Ok(acks)
    }

    fn push(&mut self, offsets: Offsets, code: i8) -> Result<(), AckError> {
        let kind = match code {
            0 => Some(AckType::Gap),
            1 => Some(AckType::Accept),
            2 => Some(AckType::Release),
            3 => Some(AckType::Reject),
            RENEW => None,
            other => return Err(AckError::Type(other)),
        };
        match self.0.last_mut() {
            Some((before, its_kind)) if before.end == offsets.start && *its_kind == kind => {
                before.end = offsets.end
            }
            _ => self.0.push((offsets, kind)),
        }
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The ranges whose locks end.
    pub fn iter(&self) -> impl Iterator<Item = (Offsets, AckType)> {
        self.0.iter().filter_map(|(offsets, kind)| Some((offsets.clone(), (*kind)?)))
    }

    /// The ranges whose locks are renewed.
    pub(super) fn renewals(&self) -> impl Iterator<Item = Offsets> {
        self.0.iter().filter(|(_, kind)| kind.is_none()).map(|(offsets, _)| offsets.clone())
    }

    pub fn has_renewals(&self) -> bool {
        self.renewals().next().is_some()
    }

    /// The ranges of both kinds.
    pub(super) fn ranges(&self) -> impl Iterator<Item = &Offsets> {
        self.0.iter().map(|(offsets, _)| offsets)
    }

    /// The error if the member holds no lock at all.
    pub fn without_locks(&self) -> AckError {
        AckError::NotLocked(self.0.first().map_or(Offset::NONE, |(offsets, _)| offsets.start))
    }
}
