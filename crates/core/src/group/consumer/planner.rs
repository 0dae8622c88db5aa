//! Keeps the target assignment of a group up to date. It runs one job at a time, and stages the results.
//!
//! A target assignment is stored with the group epoch that it was computed from, even if the epoch has risen since. So constant
//! joins cannot starve the assignor.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::allowance::Allowance;
use super::patterns::{self, Patterns};
use super::request::Computed;
use super::state::State;
use super::target;
use crate::group::action::{Action, Note};
use crate::group::affected::AffectedTopics;
use crate::group::context::StepContext;
use crate::group::event::{Event, JobId};
use crate::group::footprint;
use crate::group::growth::CAPACITY_CHECK_INTERVAL;
use crate::group::job::Job;
use crate::group::records::{ConsumerRecord, GroupEpoch, Record, ResolvedPattern, TargetEpoch};
use crate::group::size::batch_bytes;
use crate::group::staged::Staged;
use crate::group::timers::{ConsumerTimer, Timer};
use crate::group::topics::Topics;

#[derive(Debug)]
pub(super) struct Planner {
    group: Arc<str>,
    pub(super) patterns: Patterns,
    pub(super) allowance: Allowance,
    job: Option<JobId>,
    /// The two kinds of job alternate while both are needed.
    last_matched_patterns: bool,
    /// Whether the planner stages nothing until it is resumed, as after a load or a rollback.
    is_paused: bool,
    /// Whether only some of the batches of the target assignment may have been committed.
    is_target_incomplete: bool,
}

impl Planner {
    pub(super) fn new(group: Arc<str>) -> Planner {
        Planner {
            group,
            patterns: Patterns::default(),
            allowance: Allowance::default(),
            job: None,
            last_matched_patterns: false,
            is_paused: false,
            is_target_incomplete: false,
        }
    }

    pub(super) fn is_paused(&self) -> bool {
        self.is_paused
    }

    pub(super) fn has_job(&self) -> bool {
        self.job.is_some()
    }

    pub(super) fn is_target_incomplete(&self) -> bool {
        self.is_target_incomplete
    }

    /// Abandons the running job, since the group continues from this committed state.
    pub(super) fn pause(&mut self, state: &State) {
        self.job = None;
        self.is_paused = true;
        self.allowance = Allowance::of(state);
        self.is_target_incomplete = state.needs_target();
    }

    /// Ends a pause. The metadata hash reveals changes of topics that the group has missed.
    pub(super) fn resume(&mut self, state: &mut Staged<State>, topics: &dyn Topics) {
        self.is_paused = false;
        self.patterns.invalidate(&AffectedTopics::All);
        let head = state.head();
        if !head.needs_target() && head.subscribed.hash(topics) != head.group.metadata_hash {
            self.topics_changed(state);
        }
    }

    pub(super) fn topics_changed(&self, state: &mut Staged<State>) {
        if !self.is_paused && !state.head().members.is_empty() {
            let record = state.head().next_epoch();
            self.stage(state, [record]);
        }
    }

    /// Matches the patterns or assigns again, if there is now capacity for what the group lacks.
    pub(super) fn check_capacity(&mut self, ctx: &mut StepContext) {
        if self.allowance.target_lacks.is_some_and(|bytes| ctx.capacity.reserve(bytes)) {
            ctx.set(Timer::Topics { group: self.group.clone() }, Duration::ZERO);
        }
        if self.allowance.patterns_lack.values().min().is_some_and(|bytes| ctx.capacity.reserve(*bytes)) {
            self.patterns.invalidate(&AffectedTopics::All);
        }
        self.schedule_capacity_check(ctx);
    }

    fn schedule_capacity_check(&self, ctx: &mut StepContext) {
        let timer = Timer::Consumer { group: self.group.clone(), timer: ConsumerTimer::Capacity };
        if self.allowance.is_lacking() && !ctx.timers.is_set(&timer) {
            ctx.set(timer, CAPACITY_CHECK_INTERVAL);
        }
    }

    /// Takes the next step towards a current target for the staged state.
    pub(super) fn plan(&mut self, state: &mut Staged<State>, ctx: &mut StepContext) {
        if self.is_paused {
            return;
        }

        let head = state.head();
        self.patterns.retain(&head.patterns);
        self.allowance.patterns_lack.retain(|pattern, _| head.patterns.contains(pattern));
        let unused = head.resolved.keys().filter(|pattern| !head.patterns.contains(pattern));
        let unused: Vec<_> = unused.map(|pattern| ConsumerRecord::Pattern(pattern.clone(), None)).collect();
        self.stage(state, unused);
        let head = state.head();
        if head.members.is_empty() && head.needs_target() {
            let epoch = head.group.epoch;
            self.allowance = Allowance::default();
            self.complete_target(state, epoch, 0, ctx);
        } else if self.job.is_none() {
            self.start_job(head, ctx);
        }
    }

    fn start_job(&mut self, head: &State, ctx: &mut StepContext) {
        let assigns = head.needs_target() && (self.last_matched_patterns || !self.patterns.is_any_due());
        if !assigns && !self.patterns.is_any_due() {
            self.last_matched_patterns = false;
            return;
        }

        let group = self.group.clone();
        let job = ctx.next_job();
        self.job = Some(job);
        self.last_matched_patterns = !assigns;
        let done = move |result| Event::Computed { group: group.clone(), job, result };
        if assigns {
            let state = head.clone();
            let assignors = ctx.config.consumer.assignors.clone();
            let cap = self.allowance.cap();
            ctx.run(move |topics| done(target::compute(&state, &assignors, cap.as_deref(), topics)));
        } else {
            let (kind, due) = self.patterns.take_due(&head.resolved);
            let slice =
                Job::new(kind, move |topics, is_over| done(patterns::match_slice(&due, topics, is_over)));
            ctx.actions.push(Action::Run(slice));
        }
    }

    /// Ends the job. Returns false if it was abandoned.
    pub(super) fn end_job(&mut self, job: JobId) -> bool {
        self.job.take_if(|running| *running == job).is_some()
    }

    pub(super) fn apply(&mut self, result: Computed, state: &mut Staged<State>, ctx: &mut StepContext) {
        match result {
            // The group became empty while the job ran, and already has a newer target.
            Computed::Target { epoch, .. } if epoch <= state.head().target.epoch => {}
            Computed::Target { epoch, metadata_hash, changed, partitions } => {
                if !self.allowance.admit(partitions, state.head().members.len(), ctx.capacity) {
                    return self.schedule_capacity_check(ctx);
                }
                for (member, target) in changed {
                    if state.head().members.contains_key(&member) {
                        self.stage(state, [ConsumerRecord::Target(member, Some(target))]);
                    }
                }
                self.complete_target(state, epoch, metadata_hash, ctx);
                ctx.note(&self.group, Note::Assigned { epoch });
            }
            Computed::Patterns(slices) => {
                for slice in slices {
                    if let Some((pattern, topics)) = self.patterns.add(slice) {
                        self.resolve(pattern, topics, state, ctx);
                    }
                }
            }
        }
    }

    /// Stages the target's epoch. That is a target's last record, so that a loader can recognise an incomplete one.
    fn complete_target(
        &mut self,
        state: &mut Staged<State>,
        epoch: i32,
        metadata_hash: i64,
        ctx: &StepContext,
    ) {
        let group = GroupEpoch { metadata_hash, ..state.head().group };
        let hash = (group != state.head().group).then_some(ConsumerRecord::Epoch(Some(group)));
        let target = ConsumerRecord::TargetEpoch(Some(TargetEpoch { epoch, assigned_at: ctx.wall }));
        self.stage(state, hash.into_iter().chain([target]));
        self.is_target_incomplete = false;
    }

    fn resolve(
        &mut self,
        pattern: Arc<str>,
        mut topics: BTreeSet<Arc<str>>,
        state: &mut Staged<State>,
        ctx: &mut StepContext,
    ) {
        let head = state.head();
        let none = BTreeSet::new();
        let resolved_at = ctx.wall;
        if !head.patterns.contains(&pattern) {
            return;
        }

        let known = head.resolved.get(&pattern).map_or(&none, |known| &known.topics);
        let change = |topics: BTreeSet<Arc<str>>| {
            let resolved = Arc::new(ResolvedPattern { topics, resolved_at });
            let records = [ConsumerRecord::Pattern(pattern.clone(), Some(resolved)), head.next_epoch()];
            Record::from_consumer_group(&self.group, records)
        };
        let free = ctx.config.batch_bytes_max.saturating_sub(batch_bytes(&change(BTreeSet::new())));
        let left_out = shorten(&mut topics, known, free);
        if left_out > 0 {
            ctx.note(&self.group, Note::PatternOverflows { left_out });
        }
        let growth = footprint::subscription(&topics).saturating_sub(footprint::subscription(known));
        let has_capacity = ctx.capacity.reserve(growth);
        self.patterns.set_truncated(&pattern, left_out > 0 || !has_capacity);
        if has_capacity {
            self.allowance.patterns_lack.remove(&pattern);
        } else {
            topics.retain(|topic| known.contains(topic));
            self.allowance.patterns_lack.insert(pattern.clone(), growth);
            self.schedule_capacity_check(ctx);
        }
        if topics != *known {
            let records = change(topics);
            state.stage(None, records);
        }
    }

    fn stage(&self, state: &mut Staged<State>, records: impl IntoIterator<Item = ConsumerRecord>) {
        state.stage(None, Record::from_consumer_group(&self.group, records));
    }
}

/// Keeps the topics whose names fit into `free` bytes of a record, the `known` ones first. Returns how many are left out.
fn shorten(topics: &mut BTreeSet<Arc<str>>, known: &BTreeSet<Arc<str>>, mut free: usize) -> usize {
    let bytes = |name: &Arc<str>| name.len() + 2;
    if topics.iter().map(bytes).sum::<usize>() <= free {
        return 0;
    }
    let mut kept = BTreeSet::new();
    for name in topics.intersection(known).chain(topics.difference(known)) {
        let Some(rest) = free.checked_sub(bytes(name)) else { break };
        free = rest;
        kept.insert(name.clone());
    }
    let left_out = topics.len() - kept.len();
    *topics = kept;
    left_out
}
