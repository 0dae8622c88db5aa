//! Finds the groups whose patterns match changed topics.
//!
//! A new topic concerns few of the groups with a pattern. So one job of the coordinator matches the changed names against all
//! patterns, and only the groups with a match update their subscriptions. Changes that arrive meanwhile wait for the next job.
//!
//! The job may report too much, but never too little. It reports all changed names for a pattern that is too large to keep
//! compiled, and for the remaining patterns once its time slice is over. Those groups match the names in their own jobs.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::assignor::Pattern;
use crate::group::action::Action;
use crate::group::affected::AffectedTopics;
use crate::group::context::StepContext;
use crate::group::event::Event;
use crate::group::groups::{Group, Groups};
use crate::group::job::{IsOver, Job, JobKind};
use crate::group::timers::{ConsumerTimer, Timer};

/// The largest compiled pattern that a group keeps, which is about 100 characters.
pub(super) const KEPT_BYTES_MAX: usize = 4 << 10;

/// The state of a coordinator's screening.
#[derive(Debug, Default)]
pub(in crate::group) struct Screening {
    waiting: AffectedTopics,
    has_job: bool,
}

impl Screening {
    pub(in crate::group) fn has_job(&self) -> bool {
        self.has_job
    }

    pub(in crate::group) fn assert_valid(&self) {
        assert!(self.has_job || self.waiting.is_empty(), "changed topics may wait only for a running job");
    }
}

/// A group's pattern, which the first job that needs it compiles.
#[derive(Debug)]
pub(super) struct Matcher {
    text: Arc<str>,
    /// Contains `None` if the pattern is too large.
    compiled: OnceLock<Option<Pattern>>,
}

impl Matcher {
    pub(super) fn new(text: Arc<str>) -> Matcher {
        Matcher { text, compiled: OnceLock::new() }
    }

    /// Returns the matching names, or `None` if the group has to match them itself.
    fn select(&self, names: &BTreeSet<Arc<str>>, is_over: IsOver) -> Option<AffectedTopics> {
        if is_over() {
            return None;
        }
        let compiled = self.compiled.get_or_init(|| Pattern::compile_within(&self.text, KEPT_BYTES_MAX).ok());
        let pattern = compiled.as_ref()?.with_own_scratch();
        let mut matching = AffectedTopics::default();
        for name in names {
            if is_over() {
                return None;
            }
            if pattern.matches(name) {
                matching.add(name.clone());
            }
        }
        Some(matching)
    }
}

/// Handles topics that pattern subscriptions may gain or lose.
pub(in crate::group) fn screen(groups: &Groups, topics: &AffectedTopics, ctx: &mut StepContext) {
    let screening = &mut ctx.subscribers.screening;
    screening.waiting.merge(topics);
    if screening.has_job {
        return;
    }

    let topics = std::mem::take(&mut screening.waiting);
    if topics.is_empty() || ctx.subscribers.with_patterns.is_empty() {
        return;
    }
    match topics {
        AffectedTopics::Named(names) => start_job(groups, names, ctx),
        AffectedTopics::All => {
            for group in ctx.subscribers.with_patterns.clone() {
                notify(group, AffectedTopics::All, ctx);
            }
        }
    }
}

/// Handles the result of the job, and starts the next one.
pub(in crate::group) fn screened(
    groups: &Groups,
    matches: Vec<(Arc<str>, AffectedTopics)>,
    ctx: &mut StepContext,
) {
    for (group, topics) in matches {
        notify(group, topics, ctx);
    }
    ctx.subscribers.screening.has_job = false;
    screen(groups, &AffectedTopics::default(), ctx);
}

fn start_job(groups: &Groups, names: Arc<BTreeSet<Arc<str>>>, ctx: &mut StepContext) {
    let mut matchers = Vec::new();
    for id in &ctx.subscribers.with_patterns {
        if let Some(Group::Consumer(group)) = groups.get(id) {
            matchers.extend(group.planner.patterns.matchers().map(|matcher| (id.clone(), matcher.clone())));
        }
    }

    let job = Job::new(JobKind::FirstSlice, move |_, is_over| {
        let mut matches = Vec::new();
        for (group, matcher) in &matchers {
            let topics =
                matcher.select(&names, is_over).unwrap_or_else(|| AffectedTopics::Named(names.clone()));
            if !topics.is_empty() {
                matches.push((group.clone(), topics));
            }
        }
        Event::Screened(matches)
    });
    ctx.subscribers.screening.has_job = true;
    ctx.actions.push(Action::Run(job));
}

/// Uses a timer, since one change may concern more groups than a step can handle.
fn notify(group: Arc<str>, topics: AffectedTopics, ctx: &mut StepContext) {
    let timer = Timer::Consumer { group, timer: ConsumerTimer::Patterns(topics) };
    if !ctx.timers.is_set(&timer) {
        ctx.set(timer, Duration::ZERO);
    }
}
