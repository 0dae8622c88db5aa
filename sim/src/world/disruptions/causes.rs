//! Opens and closes the grace periods ("windows"): for the faults of the tape, for the simulator's actions on processes, and for
//! random events. Nothing here depends on what a broker reports.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use norn_clients::check::OUTAGE;
use norn_core::metadata::{Image, Topic};
use norn_env::sim::{NetCtl, probes};
use norn_protocol::types::PartitionId;

use super::State;
use super::delay_histories::Sample;
use super::window::Window;
use crate::faults::effect::{self, DELAYED_STEPS, Effect, Part, Severity};
use crate::tape::Tape;
use crate::world::{BrokerHost, FaultLog, Presence, stability};

/// The `buggify!` point that clients notice by more than a delay.
const COORDINATOR_GIVES_UP: &str = "a coordinator gives up on an append early";
/// The `buggify!` points that sleep, with their milliseconds and what they delay.
const SLEEPS: [(&str, u64, Part); 6] = [
    ("a change is slow to be proposed", 1_000, Part::Proposals),
    ("the answer to a marker is lost", 500, Part::Proposals),
    ("a marker is not committed", 500, Part::Proposals),
    (SLOW_OPEN, 500, Part::Logs),
    ("replies are slow to leave", 200, Part::Link(None, None)),
    ("a write is slow to be told of", 20, Part::Logs),
];
const SLOW_OPEN: &str = "a log is slow to open";
/// An event that a sample finds has happened at least this long before the sample.
const MOMENT: Duration = Duration::from_nanos(1);

/// Follows the number of events of one kind.
#[derive(Default)]
struct Counter {
    count: u64,
    disrupts_until: Duration,
}

impl Counter {
    /// Whether an event has happened in the interval, or lasts into it.
    fn is_disruptive(&mut self, count: u64, lasts: Duration, before: Duration, now: Duration) -> bool {
        if self.count < count {
            self.disrupts_until = now + lasts;
        }
        self.count = count;
        before < self.disrupts_until
    }
}

/// A grace period that has not ended.
struct Open {
    window: usize,
    /// The position of its fault among the periods of the fault log.
    period: Option<usize>,
    hits: Counter,
}

/// The effects that the open grace periods tolerate in one interval.
#[derive(Default)]
pub(super) struct Permits {
    /// Whether leaders, ISRs and the controller may change.
    pub changes: bool,
    /// The hosts that a cause of such changes concerns. A cause that names no host concerns all.
    pub suspects: BTreeSet<usize>,
    /// Whether the cluster is still recovering from a cause of such changes, and is still within its time limit.
    pub recovery: bool,
    /// The hosts that such a cause has affected.
    pub affected: BTreeSet<usize>,
    /// Whether the cluster is still recovering from anything that clients may notice.
    pub is_disruptive: bool,
}

/// Tracks the causes of disruptions in one cluster.
pub(super) struct Causes {
    tape: Tape,
    hosts: Arc<Vec<BrokerHost>>,
    open: Vec<Open>,
    periods_seen: usize,
    windows_seen: usize,
    incarnations: Vec<u64>,
    sleeps: [Counter; SLEEPS.len()],
    resets: Counter,
    resignations: Counter,
    healed: Duration,
    /// The present interval.
    before: Duration,
    now: Duration,
    /// The shortest timeout of the brokers.
    timeout_min: Duration,
    /// How long the cluster may take to recover.
    pub limit: Duration,
    /// When the last cause ended.
    pub last_end: Duration,
    /// Whether `buggify!` delays the opening of a log.
    pub opens_slowly: bool,
}

impl Causes {
    pub fn new(tape: &Tape, hosts: Arc<Vec<BrokerHost>>, state: &mut State) -> Self {
        let parts = hosts.iter().map(|host| Part::Node(host.index)).collect();
        let effect = Effect { parts, echo: Duration::ZERO, ..Effect::rough(Severity::AtFirst) };
        let start = Window::new("the start".to_owned(), effect, Duration::ZERO);
        state.windows.push(Window { ends: Duration::ZERO, ..start });
        Self {
            tape: tape.clone(),
            open: vec![],
            periods_seen: 0,
            windows_seen: 0,
            incarnations: hosts.iter().map(BrokerHost::incarnation).collect(),
            sleeps: Default::default(),
            resets: Counter::default(),
            resignations: Counter::default(),
            healed: Duration::ZERO,
            before: Duration::ZERO,
            now: Duration::ZERO,
            timeout_min: stability::timeout_min(&hosts),
            limit: effect::recovers_within(tape, &hosts),
            last_end: Duration::ZERO,
            opens_slowly: false,
            hosts,
        }
    }

    /// Whether a step that takes this long may reach a timeout of the brokers.
    pub fn may_time_out(&self, step: Duration) -> bool {
        step >= self.timeout_min
    }

    /// Begins an interval, and returns the parts that the causes affect directly in it.
    pub fn sample(&mut self, state: &mut State, log: &FaultLog, before: Duration, now: Duration) -> Sample {
        self.before = before;
        self.now = now;
        self.adopt(state, None);
        self.adopt_faults(state, log);
        self.follow_processes(state);

        let image = log.newest.image();
        let mut sample = Sample::default();
        self.add_random_events(&mut sample, state, &image);
        self.add_windows(&mut sample, state, log, &image);

        let holds_up_brokers = |part: &Part| matches!(part, Part::Node(_) | Part::Peers(..) | Part::Logs);
        let delays = sample.0.iter().filter(|(part, delay)| holds_up_brokers(part) && **delay != OUTAGE);
        for (part, delay) in delays {
            if self.may_time_out(self.tape.world.latency_max() + *delay / DELAYED_STEPS) {
                let effect = Effect {
                    parts: vec![*part],
                    delay: Duration::ZERO,
                    ..Effect::rough(Severity::Unnoticed)
                };
                self.note(state, &format!("a delay of {part:?} as long as a timeout"), effect);
            }
        }
        sample
    }

    /// Records a cause in the current interval. A cause that continues keeps its grace period.
    pub fn note(&mut self, state: &mut State, cause: &str, effect: Effect) {
        let ends = self.now - MOMENT;
        for open in &self.open {
            let window = &mut state.windows[open.window];
            if window.cause == cause && self.before <= window.ends.saturating_add(MOMENT) {
                window.ends = ends;
                return;
            }
        }
        state.windows.push(Window { ends, ..Window::new(cause.to_owned(), effect, self.before) });
        self.adopt(state, None);
    }

    /// Closes the grace periods that have expired, and returns what the others tolerate.
    pub fn permits(&mut self, state: &State, log: &FaultLog) -> Permits {
        let before = self.before;
        self.open.retain(|open| before <= state.windows[open.window].closes_at(&log.aftermath));

        let mut permits = Permits::default();
        for open in &self.open {
            let window = &state.windows[open.window];
            if window.ends < self.now {
                self.last_end = self.last_end.max(window.ends);
            }
            let is_recovering = before < window.recovered_at(&log.aftermath);
            permits.is_disruptive |= is_recovering && window.effect.severity != Severity::Unnoticed;
            if !window.effect.is_rough {
                continue;
            }

            permits.changes = true;
            let hosts: Vec<_> = window.effect.parts.iter().flat_map(Part::hosts).collect();
            permits.suspects.extend(&hosts);
            if hosts.is_empty() {
                permits.suspects.extend(0..state.host_count);
            }
            permits.recovery |= is_recovering;
            if is_recovering && !window.effect.delay.is_zero() {
                permits.affected.extend(hosts);
            }
        }
        permits
    }

    /// Starts tracking the new grace periods.
    fn adopt(&mut self, state: &mut State, period: Option<usize>) {
        for (position, window) in state.windows.iter_mut().enumerate().skip(self.windows_seen) {
            window.limit = self.limit.max(window.effect.exclusion) + window.effect.echo;
            self.open.push(Open { window: position, period, hits: Counter::default() });
        }
        self.windows_seen = state.windows.len();
    }

    fn adopt_faults(&mut self, state: &mut State, log: &FaultLog) {
        for (position, period) in log.periods.iter().enumerate().skip(self.periods_seen) {
            // A fault may have changed the settings.
            self.timeout_min = self.timeout_min.min(stability::timeout_min(&self.hosts));
            self.limit = self.limit.max(effect::recovers_within(&self.tape, &self.hosts));

            let effect = Effect::new(&period.fault, &self.tape.world, &self.hosts);
            state.windows.push(Window::new(period.fault.to_string(), effect, *period.span.start()));
            self.adopt(state, Some(position));
        }
        self.periods_seen = log.periods.len();

        // Without faults, the start of the heal phase changes nothing.
        if self.healed < log.healed && !log.periods.is_empty() {
            self.healed = log.healed;
            self.note(state, "the end of the faults", Effect::outage(vec![], Severity::Delays));
        }
    }

    /// Only the simulator stops and starts processes. A process that ends without a fault is a finding of its own.
    fn follow_processes(&mut self, state: &mut State) {
        let hosts = self.hosts.clone();
        for (position, host) in hosts.iter().enumerate() {
            let is_new =
                std::mem::replace(&mut self.incarnations[position], host.incarnation()) < host.incarnation();
            let presence = host.presence();
            if matches!(presence, Presence::Spare | Presence::Removed | Presence::Returning) {
                continue;
            }

            let (cause, severity) = if is_new {
                ("starts", Severity::Errors)
            } else if !host.is_running() || host.is_stopping() {
                ("is down", Severity::Errors)
            } else if host.met_failing_disk() {
                ("runs on after a disk error", Severity::Errors)
            } else if presence == Presence::Leaving {
                ("leaves", Severity::Unnoticed)
            } else {
                continue;
            };
            // The sampler sees for itself whether a process that is not new serves.
            let delay = if is_new { OUTAGE } else { Duration::ZERO };
            let effect = Effect { parts: vec![Part::Node(host.index)], delay, ..Effect::rough(severity) };
            self.note(state, &format!("{} {cause}", host.name()), effect);
        }
    }

    fn add_random_events(&mut self, sample: &mut Sample, state: &mut State, image: &Image) {
        let Self { before, now, .. } = *self;
        if self.tape.world.net.reset_probability > 0.0 {
            let resets = NetCtl::current().stats().random_resets;
            if self.resets.is_disruptive(resets, Duration::ZERO, before, now) {
                let parts =
                    self.hosts.iter().map(|host| Part::Node(host.index)).chain([Part::Source]).collect();
                self.note(state, "a random reset", Effect { parts, ..Effect::rough(Severity::Errors) });
            }
        }
        if !self.tape.world.buggify {
            return;
        }

        self.opens_slowly = false;
        for (counter, (name, ms, part)) in self.sleeps.iter_mut().zip(SLEEPS) {
            let sleep = Duration::from_millis(ms);
            if counter.is_disruptive(probes::hits(name), sleep, before, now) {
                sample.add(part, sleep * DELAYED_STEPS);
                self.opens_slowly |= name == SLOW_OPEN;
            }
        }
        if self.resignations.is_disruptive(probes::hits(COORDINATOR_GIVES_UP), Duration::ZERO, before, now) {
            self.note(state, COORDINATOR_GIVES_UP, Effect::outage(vec![], Severity::Errors));
            for topic in image.topics().filter(|topic| topic.is_internal()) {
                add_topic(sample, topic);
            }
        }
    }

    fn add_windows(&mut self, sample: &mut Sample, state: &mut State, log: &FaultLog, image: &Image) {
        let Self { before, now, .. } = *self;
        for open in &mut self.open {
            let window = &mut state.windows[open.window];
            let mut injects_until = window.ends;
            if let Some(period) = open.period {
                injects_until = *log.periods[period].span.end();
                window.ends = if state.applying.contains(&period) { Duration::MAX } else { injects_until };
            }

            let effect = &window.effect;
            if injects_until.saturating_add(effect.outlasts) < before {
                continue;
            }
            if let Some((point, lasts)) = &effect.fail_point
                && !open.hits.is_disruptive(probes::hits(point), *lasts, before, now)
            {
                continue;
            }

            if let Some(topic) = effect.topic.as_ref().and_then(|name| image.topic_by_name(name)) {
                add_topic(sample, topic);
            }
            for part in &effect.parts {
                add_part(sample, *part, effect.delay, image);
            }
        }
    }
}

fn add_part(sample: &mut Sample, part: Part, delay: Duration, image: &Image) {
    sample.add(part, delay);
    let Part::Peers(one, other) = part else { return };
    // The cluster continues without a fenced node, so the links to that node do not matter.
    for (end, peer) in [(one, other), (other, one)] {
        if image.is_alive(BrokerHost::node_of(peer)) {
            sample.add(Part::Node(end), delay);
        }
    }
}

fn add_topic(sample: &mut Sample, topic: &Topic) {
    for (index, _) in topic.partitions() {
        sample.add(Part::Partition(PartitionId::new(topic.id, index)), OUTAGE);
    }
}
