//! Loads a coordinator from the records of its partition.

use std::time::Instant;

use norn_protocol::{ErrorCode, ProducerId, TopicId};

use super::action::Action;
use super::cleanup::Cleanup;
use super::config::GroupConfig;
use super::coordinator::{add_pending, Coordinator};
use super::pending::PendingOffsets;
use super::records::{Record, RecordError};
use super::state::Group;
use super::timers::Timer;
use super::topics::Topics;
use crate::Millis;

/// Applies the partition's records from first to last, and becomes the coordinator. Until then requests get
/// COORDINATOR_LOAD_IN_PROGRESS ([`Event::rejected`](super::Event::rejected)).
#[derive(Debug, Default)]
pub struct Loader {
    coordinator: Coordinator,
}

impl Loader {
    pub fn new(config: GroupConfig) -> Loader {
        let cleanup = Cleanup::new(config.cleanup);
        Loader { coordinator: Coordinator { config, cleanup, ..Coordinator::default() } }
    }

    /// Applies the next record. Records of the newer group protocols are skipped.
    pub fn apply_record(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), RecordError> {
        if let Some(record) = Record::decode(key, value)? {
            self.apply(record);
        }
        Ok(())
    }

    /// Applies the next record, which is part of the producer's transaction. Compaction takes committed records out of their
    /// transaction, so those come through [`Loader::apply_record`], and their marker finds nothing pending.
    pub fn apply_in_transaction(
        &mut self,
        producer: ProducerId,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), RecordError> {
        if let Some(record) = Record::decode(key, value)? {
            add_pending(&mut self.coordinator.groups, &mut self.coordinator.offsets, producer, record);
        }
        Ok(())
    }

    pub fn apply_marker(&mut self, producer: ProducerId, is_commit: bool) {
        self.coordinator.offsets.end_transaction(producer, is_commit);
    }

    /// Passes records that no replica has. They may contain the marker of any open transaction, whose offsets would be
    /// unstable for ever, or follow the outcome of the next one. Without them, consumers repeat records and miss none.
    pub fn skip_lost_records(&mut self) {
        self.coordinator.offsets.pending = PendingOffsets::default();
    }

    fn apply(&mut self, record: Record) {
        let groups = &mut self.coordinator.groups;
        match record {
            Record::Offset { group, topic, partition, value } => {
                if value.is_some() {
                    groups.entry(group.clone()).or_insert_with(|| Group::new(group.clone()));
                }
                self.coordinator.offsets.apply(group, (topic, partition), value);
            }
            Record::Group { group, value: Some(value) } => {
                groups.insert(group.clone(), Group::loaded(group, value));
            }
            Record::Group { group, value: None } => {
                groups.remove(&group);
            }
        }
    }

    /// Creates the coordinator, once all records up to the log end offset are applied and committed. All members get
    /// a full session timeout. The coordinator begins with a pass that removes the offsets of topics that were
    /// deleted before.
    pub fn finish_loading(mut self, now: Instant, wall: Millis) -> Coordinator {
        let mut actions = Vec::new();
        let (groups, ctx) = &mut self.coordinator.context(now, wall, &NotAsked, &mut actions);
        for group in groups.values_mut() {
            for member in group.members.iter() {
                ctx.set_session(&group.id, &member.id, member.session_timeout());
            }
            if group.members.len() > ctx.config.members_max {
                // The limit was lowered: the members that rejoin first stay.
                group.rebalance(ctx);
            }
        }
        ctx.set(Timer::Retention, ctx.config.retention_check_interval);
        ctx.begin_cleanup(false);
        assert!(actions.is_empty(), "no request is pending while the coordinator is loaded");
        self.coordinator
    }
}

/// The end of loading does not depend on the existing topics.
struct NotAsked;

impl Topics for NotAsked {
    fn id_of(&self, _name: &str) -> Option<TopicId> {
        None
    }
}

impl Group {
    /// Rejects all pending requests of the group's members.
    pub(super) fn reject_all(&mut self, error: ErrorCode, actions: &mut Vec<Action>) {
        use super::action::{JoinResponse, Response, SyncResponse};
        for member in self.members.iter_mut() {
            if let Some(pending) = member.awaiting_join.take() {
                let response = Response::Join(JoinResponse::rejected(member.id.clone(), error));
                actions.push(Action::Reply { slot: pending.slot, response });
            }
            if let Some(slot) = member.awaiting_sync.take() {
                actions.push(Action::Reply { slot, response: Response::Sync(SyncResponse::rejected(error)) });
            }
        }
    }
}
