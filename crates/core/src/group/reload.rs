//! Compares a group coordinator with one that is loaded from its log.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Instant;

use super::coordinator::Coordinator;
use super::groups::Group;
use super::load::Loader;
use super::member::Member;
use super::records::Record;
use super::state::ClassicGroup;
use crate::Millis;
use crate::reload::{Logged, Reload, replay, same};

impl Reload for Coordinator {
    fn compare_with_log(&self, log: &[Logged], now: Instant) -> Result<(), String> {
        let Coordinator {
            config,
            groups,
            offsets,
            timers: _,
            appends: _,
            cleanup: _,
            subscribers: _,
            last_job: _,
            capacity: _,
        } = self;
        let mut loader = Loader::new(config.clone());
        replay(log, |header, record| loader.replay(header, record))?;

        let loaded = loader.finish_loading(now, Millis(0));
        loaded.assert_memory_is_counted();
        self.assert_memory_is_counted();
        offsets.compare(&loaded.offsets)?;
        let all = groups.starting_at(Bound::Unbounded).chain(loaded.groups.starting_at(Bound::Unbounded));
        for (id, _) in all {
            let live = groups.get(id).and_then(Group::visible);
            compare(id, live, loaded.groups.get(id))?;
            if live.is_none() && !loaded.offsets.has_stored(id) && ends_with_deletion(log, id) {
                same("a deleted group", id, None, loaded.groups.get(id).map(Group::kind))?;
            }
        }
        Ok(())
    }
}

/// Whether the last record of a group is the tombstone of a classic group. Offsets in a transaction may keep a group beyond that.
fn ends_with_deletion(log: &[Logged], id: &Arc<str>) -> bool {
    let mut is_deleted = false;
    for (header, logged) in log.iter().filter(|(header, _)| !header.is_control()) {
        let Some(key) = &logged.key else { continue };
        let Ok(Some(record)) = Record::decode(key, logged.value.as_deref()) else { continue };
        let (Record::Offset { group, .. }
        | Record::CopiedOffset { group, .. }
        | Record::Group { group, .. }
        | Record::Consumer { group, .. }
        | Record::Share { group, .. }) = &record;
        if group != id {
            continue;
        }
        if header.is_transactional() {
            return false;
        }
        is_deleted = matches!(record, Record::Group { value: None, .. });
    }
    is_deleted
}

fn compare(id: &Arc<str>, live: Option<&Group>, loaded: Option<&Group>) -> Result<(), String> {
    // A classic group has no record until its first rebalance ends.
    let blank = Group::simple(id.clone());
    match (live.unwrap_or(&blank), loaded.unwrap_or(&blank)) {
        (Group::Classic(live), Group::Classic(loaded)) => live.compare(loaded),
        (Group::Consumer(live), Group::Consumer(loaded)) => live.compare(loaded),
        (Group::Share(live), Group::Share(loaded)) => live.compare(loaded),
        _ => same("the type of a group", id, live.map(Group::kind), loaded.map(Group::kind)),
    }
}

impl ClassicGroup {
    fn compare(&self, loaded: &ClassicGroup) -> Result<(), String> {
        let id = &self.id;
        if !self.is_stable() {
            // A rebalance is written only at its end, and the record of an empty group may have been rejected.
            return same(
                "the newest generation",
                id,
                self.generation,
                self.generation.max(loaded.generation),
            );
        }
        same("a stable group", id, self.stored(), loaded.stored())
    }

    fn stored(&self) -> impl PartialEq + std::fmt::Debug {
        let ClassicGroup {
            protocol_type,
            protocol,
            generation,
            leader,
            members,
            static_members,
            id: _,
            state: _,
            // The record is written before the group becomes stable.
            state_since: _,
            pending_join: _,
            pending_sync: _,
            // A static member that returns with other topics begins no generation, as in Kafka.
            subscribed_topics: _,
        } = self;
        let members: Vec<_> = members
            .iter()
            .map(|member| {
                let Member {
                    id,
                    instance_id,
                    client_id,
                    client_host,
                    session_timeout_ms,
                    rebalance_timeout_ms,
                    assignment,
                    // Only the generation's protocol is stored.
                    protocols: _,
                    is_new: _,
                    awaiting_join: _,
                    awaiting_sync: _,
                } = member;
                let metadata = member.metadata(protocol.as_deref().unwrap_or_default());
                (
                    id,
                    instance_id,
                    client_id,
                    client_host,
                    session_timeout_ms,
                    rebalance_timeout_ms,
                    assignment,
                    metadata,
                )
            })
            .collect();
        (generation, protocol_type, protocol, leader, members, static_members)
    }
}
