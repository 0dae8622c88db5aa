//! A completed step of the coordinator, as the invariants see it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::Millis;
use crate::group::timers::Timer;
use crate::group::{Action, Coordinator, Event, Note, Record, Response, Slot, Topics};
use crate::metadata::GroupSettings;

/// The coordinator after a step, with the step's time, topics and actions.
pub(in crate::group) struct Step<'a> {
    pub coordinator: &'a Coordinator,
    pub now: Instant,
    pub wall: Millis,
    pub topics: &'a dyn Topics,
    pub actions: &'a [Action],
    /// The timers that had expired when the step began. Empty unless it has handled deadlines.
    pub due: &'a [Timer],
}

impl Step<'_> {
    pub fn reply(&self, request: Slot) -> Option<&Response> {
        self.actions.iter().find_map(|action| match action {
            Action::Reply { slot, response } if *slot == request => Some(response),
            _ => None,
        })
    }

    /// The records that the step has appended.
    pub fn records(&self) -> impl Iterator<Item = &Record> {
        self.actions.iter().flat_map(|action| match action {
            Action::Append { records, .. } => records.as_slice(),
            _ => &[],
        })
    }

    pub fn has_note(&self, is_wanted: impl Fn(&Note) -> bool) -> bool {
        self.actions.iter().any(|action| matches!(action, Action::Note { note, .. } if is_wanted(note)))
    }

    /// The time until the timer expires; `None` if it is not set.
    pub fn wait(&self, timer: &Timer) -> Option<Duration> {
        self.coordinator.timers.deadline(timer).map(|at| at.saturating_duration_since(self.now))
    }

    pub fn settings(&self, group: &str) -> GroupSettings {
        self.coordinator.config.defaults.resolve(self.topics.group_configs(group))
    }

    /// Whether the step has made a consumer or share group compare its topics with the existing ones.
    pub fn reads_topics(&self, id: &Arc<str>) -> bool {
        self.due
            .iter()
            .any(|timer| matches!(timer, Timer::Topics { group } | Timer::Resume { group } if group == id))
    }
}

pub(in crate::group) fn session(group: &Arc<str>, member: &Arc<str>) -> Timer {
    Timer::Session { group: group.clone(), member: member.clone() }
}

/// Returns whether a request asks to remove or replace this member.
pub(in crate::group) fn displaces(event: &Event, id: &Arc<str>, instance_id: &Option<Arc<str>>) -> bool {
    let is_instance = |named: &Option<Arc<str>>| named.is_some() && named == instance_id;
    match event {
        Event::Join { request, .. } => request.member_id.is_empty() && is_instance(&request.instance_id),
        Event::Leave { request, .. } => request.members.iter().any(|leaving| {
            leaving.member_id == *id || (leaving.member_id.is_empty() && is_instance(&leaving.instance_id))
        }),
        Event::ConsumerHeartbeat { request, .. } if request.member_epoch < 0 => request.member_id == *id,
        Event::ConsumerHeartbeat { request, .. } => {
            request.member_epoch == 0 && is_instance(&request.instance_id)
        }
        _ => false,
    }
}
