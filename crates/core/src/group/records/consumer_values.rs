//! The values of a consumer group's records about members and patterns.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::assignment::{Owned, read_owned, write_owned};
use crate::Millis;
use crate::group::event::Protocol;
use crate::record_format::{Reader, RecordError, Writer};

const CLASSIC_TAG: u32 = 0;

/// A member's identity and subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberMetadata {
    pub instance_id: Option<Arc<str>>,
    pub rack_id: Option<Arc<str>>,
    pub client_id: Arc<str>,
    pub client_host: Arc<str>,
    pub topic_names: Arc<BTreeSet<Arc<str>>>,
    /// The regular expression that the member subscribes to. It is never empty.
    pub pattern: Option<Arc<str>>,
    pub rebalance_timeout_ms: i32,
    pub assignor: Option<Arc<str>>,
    /// Set if the member uses the classic protocol.
    pub classic: Option<ClassicMetadata>,
}

/// The JoinGroup fields of a member of the classic protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClassicMetadata {
    pub session_timeout_ms: i32,
    pub protocols: Vec<Protocol>,
}

/// A member's progress towards its target assignment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MemberState {
    /// The member has its whole target assignment for its epoch.
    #[default]
    Stable = 0,
    /// The member must give up partitions before it gets the next epoch.
    Unrevoked = 1,
    /// Other members still own partitions of its target.
    Unreleased = 2,
}

/// The partitions that a member owns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CurrentAssignment {
    pub epoch: i32,
    pub previous_epoch: i32,
    pub state: MemberState,
    pub assigned: Owned,
    /// The partitions that the member has yet to give up.
    pub revoking: Owned,
}

/// The topics that a pattern resolves to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvedPattern {
    pub topics: BTreeSet<Arc<str>>,
    pub resolved_at: Millis,
}

impl MemberMetadata {
    /// Returns the approximate encoded size.
    pub(in crate::group) fn bytes(&self) -> usize {
        let optional =
            [&self.instance_id, &self.rack_id, &self.pattern, &self.assignor].into_iter().flatten();
        let names = optional.chain([&self.client_id, &self.client_host]).chain(self.topic_names.iter());
        let protocols = self.classic.iter().flat_map(|classic| &classic.protocols);
        names.map(|name| name.len() + 2).sum::<usize>()
            + protocols.map(|protocol| protocol.name.len() + protocol.metadata.len() + 6).sum::<usize>()
    }

    pub(super) fn write(&self, writer: &mut Writer) {
        writer.compact_nullable_string(self.instance_id.as_deref());
        writer.compact_nullable_string(self.rack_id.as_deref());
        writer.compact_string(&self.client_id);
        writer.compact_string(&self.client_host);
        write_names(writer, &self.topic_names);

        // Kafka writes an empty pattern for none.
        writer.compact_string(self.pattern.as_deref().unwrap_or_default());
        writer.i32(self.rebalance_timeout_ms);
        writer.compact_nullable_string(self.assignor.as_deref());

        // A null is written too, since Kafka reads a missing field as a classic member.
        let classic = Writer::field(|field| {
            field.i8(i8::from(self.classic.is_some()));
            if let Some(classic) = &self.classic {
                classic.write(field);
            }
        });
        writer.tags(&[(CLASSIC_TAG, classic)]);
    }

    pub(super) fn read(reader: &mut Reader) -> Result<MemberMetadata, RecordError> {
        let mut metadata = MemberMetadata {
            instance_id: reader.nullable_string(true)?,
            rack_id: reader.nullable_string(true)?,
            client_id: reader.string(true)?,
            client_host: reader.string(true)?,
            topic_names: Arc::new(read_names(reader)?),
            pattern: reader.nullable_string(true)?.filter(|pattern| !pattern.is_empty()),
            rebalance_timeout_ms: reader.i32()?,
            assignor: reader.nullable_string(true)?,
            classic: None,
        };
        reader.tags(true, |tag, field| {
            if tag == CLASSIC_TAG && field.i8()? > 0 {
                metadata.classic = Some(ClassicMetadata::read(field)?);
            }
            Ok(())
        })?;
        Ok(metadata)
    }
}

impl ClassicMetadata {
    fn write(&self, writer: &mut Writer) {
        writer.i32(self.session_timeout_ms);
        writer.compact_array_len(Some(self.protocols.len()));
        for protocol in &self.protocols {
            writer.compact_string(&protocol.name);
            writer.compact_bytes(&protocol.metadata);
            writer.tags(&[]);
        }
        writer.tags(&[]);
    }

    fn read(reader: &mut Reader) -> Result<ClassicMetadata, RecordError> {
        let session_timeout_ms = reader.i32()?;
        let mut protocols = Vec::new();
        for _ in 0..reader.array_len(true)? {
            protocols.push(Protocol { name: reader.string(true)?, metadata: reader.bytes(true)? });
            reader.skip_tags(true)?;
        }
        Ok(ClassicMetadata { session_timeout_ms, protocols })
    }
}

impl CurrentAssignment {
    /// An upper bound of the encoded size of the partitions.
    pub(super) fn bytes(&self) -> usize {
        let mut last = None;
        let keys = self.assigned.keys().chain(self.revoking.keys());
        32 + keys.map(|id| if last.replace(id.topic) == Some(id.topic) { 8 } else { 40 }).sum::<usize>()
    }

    pub(super) fn write(&self, writer: &mut Writer) {
        writer.i32(self.epoch);
        writer.i32(self.previous_epoch);
        writer.i8(self.state as i8);
        write_owned(writer, &self.assigned);
        write_owned(writer, &self.revoking);
        writer.tags(&[]);
    }

    pub(super) fn read(reader: &mut Reader) -> Result<CurrentAssignment, RecordError> {
        let epoch = reader.i32()?;
        let previous_epoch = reader.i32()?;
        let state = reader.i8()?;
        let assigned = read_owned(reader, epoch.max(0))?;
        let revoking = read_owned(reader, epoch.max(0))?;
        reader.skip_tags(true)?;

        // A member in an unknown state keeps its partitions, and is reconciled with its next heartbeat.
        let state = match state {
            _ if !revoking.is_empty() => MemberState::Unrevoked,
            0 => MemberState::Stable,
            1 => MemberState::Unrevoked,
            _ => MemberState::Unreleased,
        };
        Ok(CurrentAssignment { epoch, previous_epoch, state, assigned, revoking })
    }
}

impl ResolvedPattern {
    pub(super) fn write(&self, writer: &mut Writer) {
        write_names(writer, &self.topics);
        // Kafka stores the version of its metadata here. Norn resolves each pattern again after a load.
        writer.i64(0);
        writer.i64(self.resolved_at.0);
        writer.tags(&[]);
    }

    pub(super) fn read(reader: &mut Reader) -> Result<ResolvedPattern, RecordError> {
        let topics = read_names(reader)?;
        let _version = reader.i64()?;
        let resolved_at = Millis(reader.i64()?);
        reader.skip_tags(true)?;
        Ok(ResolvedPattern { topics, resolved_at })
    }
}

fn write_names(writer: &mut Writer, names: &BTreeSet<Arc<str>>) {
    writer.compact_array_len(Some(names.len()));
    for name in names {
        writer.compact_string(name);
    }
}

fn read_names(reader: &mut Reader) -> Result<BTreeSet<Arc<str>>, RecordError> {
    (0..reader.array_len(true)?).map(|_| reader.string(true)).collect()
}
