//! Runs one seed in this process: creates the runtime, runs the world, and determines the verdict.

pub mod errors;
mod heartbeat;
pub mod logs;
mod panics;
pub mod secrets;
pub mod waits;
mod watchdog;

use std::ops::Range;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use madsim::runtime::Runtime;
use norn_clients::check::History;
use norn_clients::check::file::{FaultLine, HistoryFile, Run};
use norn_clients::workload::names::with_names;
use norn_env::sim::{self, Options, trace};
use norn_env::sync::Mutex;
use norn_env::task;

use self::watchdog::{Pulse, Stopped};
use crate::replay::history::RecordPosition;
use crate::report::{Finding, Report, Verdict};
use crate::tape::Tape;
use crate::timeline::Timeline;
use crate::world::{self, ConfigRejected, Ending, FaultLog, FaultPeriod, Outcome};

/// A limit on virtual time beyond all phases, which catches a phase without a limit.
const VIRTUAL_MAX: Duration = Duration::from_secs(3600);

/// The argument of `personality` that changes nothing.
pub const ASK_PERSONA: libc::c_ulong = 0xffff_ffff;

/// The prefix of the names of simulation threads.
const THREAD: &str = "seed ";

/// The limit on real time for reading a world that hangs, whose thread may hold a lock of it.
const READ_STUCK_MAX: Duration = Duration::from_secs(30);

/// The logged errors in a report.
const ERRORS_REPORTED_MAX: usize = 20;

/// The options of a run.
#[derive(Clone, Debug, Default)]
pub struct RunOptions {
    /// Gives the verdict `hang` after this real time without progress of virtual time. The process must then end, to stop the world.
    pub stall_limit: Option<Duration>,
    /// Ends the world at this virtual time, without running the checkers.
    pub until: Option<Duration>,
    /// Ends the world at its first finding.
    pub first_finding: bool,
    /// Prints the log lines that match this filter (of `tracing`).
    pub trace: Option<String>,
    /// Includes the intermediate hashes of the trace in the report.
    pub chain: bool,
    /// Includes these events of the trace in the report.
    pub capture: Range<u64>,
    /// Includes what clients observed at this offset.
    pub history: Option<RecordPosition>,
    /// Includes the timeline, for a page.
    pub records: bool,
    /// Includes the whole history, if the checkers ran.
    pub exports: bool,
}

/// Runs `tape` and reports the result. Never panics: a panic becomes a verdict.
pub fn run(tape: Tape, run_options: RunOptions) -> Report {
    let began = Instant::now();
    let seed = tape.seed;
    panics::record();

    // The filter of a replay creates hash maps. They must not influence the hash seeds of the simulation's thread.
    logs::install(run_options.trace.as_deref(), run_options.records);
    let shared = SharedWorld::default();
    let kept = shared.clone();
    let options = run_options.clone();
    // madsim can seed only the hash maps of a thread that has not created any yet.
    let simulation = move |pulse| simulate(tape, options, pulse, kept);
    let mut report = match watchdog::watch(format!("{THREAD}{seed}"), run_options.stall_limit, simulation) {
        Ok(report) => report,
        Err(Stopped::Stuck { stack, node }) => hang(seed, &stack, node, shared, run_options),
        Err(Stopped::Panicked) => {
            let finding = Finding::new("no-panic", "the simulator panicked outside the simulation");
            Report::bare(seed, Verdict::Crash, finding)
        }
    };
    report.wall_s = began.elapsed().as_secs_f64();
    report.cpu_s = cpu_s();
    report.aslr = aslr();
    report
}

/// The report of a world whose thread is stuck in a task of `node`, with all that happened until then.
fn hang(seed: u64, stack: &str, node: Option<u64>, shared: SharedWorld, run_options: RunOptions) -> Report {
    let top = stack.lines().next().unwrap_or_default();
    let top = format!("virtual time stands still in {top}");
    let stack = stack.to_owned();
    let bare = move |place: &str| {
        Report::bare(seed, Verdict::Hang, Finding::new("hang", format!("{top}\nthe stack{place}:\n{stack}")))
    };
    let without_world = bare("");
    let read = move |_| {
        let started = shared.lock().take()?;
        let node = node.map_or("the executor".to_owned(), |node| started.world.node_name(node));
        let mut report = bare(&format!(" of {node} at {:.6} s", started.world.elapsed().as_secs_f64()));
        report.findings[0].node = Some(node);
        started.complete(&mut report, &run_options);
        Some(report)
    };
    let with_world = watchdog::watch("stuck world".to_owned(), Some(READ_STUCK_MAX), read);
    with_world.ok().flatten().unwrap_or(without_world)
}

fn simulate(tape: Tape, run_options: RunOptions, pulse: Pulse, shared: SharedWorld) -> Report {
    let seed = tape.seed;
    let rt = runtime(&tape, &run_options);
    let keep = shared.clone();
    let chain = run_options.chain;
    let ending = Ending { until: run_options.until, at_first_finding: run_options.first_finding };
    let result = std::panic::catch_unwind(AssertUnwindSafe(|| {
        rt.block_on(async move {
            let started = Started::now();
            let history = started.history.clone();
            let faults = started.faults.clone();
            let heartbeat = heartbeat::run(tape.reseeds.clone(), pulse, faults.clone());
            *keep.lock() = Some(started);
            let heartbeat = task::spawn("watchdog's beat", heartbeat);
            let mut outcome = task::supervised("world", world::execute(tape, ending, history, faults)).await;
            drop(heartbeat);
            outcome.iter_mut().for_each(errors::check_all);
            let chain = if chain { trace::chain() } else { vec![] };
            let captured =
                trace::captured().into_iter().map(|(index, at, event)| format!("#{index} {at:?} {event:?}"));
            (outcome, sim::probes(), chain, captured.collect())
        })
    }));
    let started = shared.lock().take();
    let mut report = match result {
        Ok((outcome, probes, chain, captured)) => {
            let checked = outcome.as_ref().ok().filter(|outcome| outcome.checked && run_options.exports);
            let exported =
                checked.zip(started.as_ref()).map(|(outcome, started)| started.export(seed, outcome));
            let probes = probes.into_iter().map(|(name, hits)| (name.to_owned(), hits)).collect();
            Report { exported, probes, chain, captured, ..report_of(seed, outcome) }
        }
        Err(_) => {
            let (verdict, finding) = panics::last();
            Report::bare(seed, verdict, finding)
        }
    };
    report.errors = logs::errors(0).into_iter().map(|error| error.line).take(ERRORS_REPORTED_MAX).collect();
    if let Some(started) = started {
        started.complete(&mut report, &run_options);
    }
    // The runtime is not dropped: running its destructors would test nothing, and they may panic again after a panic.
    std::mem::forget(rt);
    report
}

/// A runtime with the tape's empty world.
fn runtime(tape: &Tape, run_options: &RunOptions) -> Runtime {
    let mut rt = Runtime::with_seed_and_config(tape.seed, madsim::Config::default());
    rt.set_time_limit(VIRTUAL_MAX);
    let options = Options {
        net: tape.world.net.clone(),
        buggify: tape.world.buggify,
        capture: run_options.capture.clone(),
        record: run_options.records,
    };
    sim::install(&rt, tape.seed, options);
    rt
}

/// Holds the world from its start until a report takes it.
type SharedWorld = Arc<Mutex<Option<Started>>>;

/// A world that has begun. It outlives a panic and a hang.
struct Started {
    world: Arc<sim::World>,
    history: History,
    /// The virtual time at which the history began.
    history_began: Duration,
    faults: Arc<Mutex<FaultLog>>,
    lines: logs::Lines,
}

impl Started {
    fn now() -> Self {
        let world = sim::world();
        Started {
            history: History::new(),
            history_began: world.elapsed(),
            world,
            faults: Arc::default(),
            lines: logs::lines(),
        }
    }

    /// The history as the checkers saw it.
    fn export(&self, seed: u64, outcome: &Outcome) -> Box<HistoryFile> {
        let since = |at: &Duration| at.saturating_sub(self.history_began);
        let faults = outcome.fault_log.periods.iter().map(|FaultPeriod { fault, span }| FaultLine {
            node: fault.node_name().unwrap_or_default(),
            what: fault.to_string(),
            span: since(span.start())..=since(span.end()),
        });
        let run = Run { seed, end: since(&self.world.elapsed()), context: outcome.context.clone() };
        let events = self.history.with(|events| events.to_vec());
        Box::new(HistoryFile { run, events, faults: faults.collect(), log: vec![] })
    }

    /// Adds what was observed to the report.
    fn complete(self, report: &mut Report, run_options: &RunOptions) {
        let Started { world, history, history_began, faults, lines } = self;
        let faults = &*faults.lock();
        let hash = world.trace().hash();
        report.hash = format!("{:016x}", hash.hash);
        report.events = hash.events;
        report.virtual_s = world.elapsed().as_secs_f64();
        for finding in &mut report.findings {
            finding.at_ms.get_or_insert(world.elapsed().as_millis() as u64);
        }
        history.with(|history| {
            let position = run_options.history.as_ref();
            report.history = position.map(|position| position.describe(history)).unwrap_or_default();
            report.timeline = run_options.records.then(|| {
                let lines = std::mem::take(&mut *lines.lock());
                Box::new(Timeline::new(&world, lines, faults, history, history_began))
            });
        });
    }
}

/// The verdict and the statistics of an outcome.
pub fn report_of(seed: u64, outcome: Result<Outcome, ConfigRejected>) -> Report {
    let outcome = match outcome {
        Ok(outcome) => outcome,
        Err(rejected) => {
            return Report::bare(seed, Verdict::Harness, Finding::new("harness", rejected.to_string()));
        }
    };
    let verdict = match outcome.findings.iter().map(|finding| finding.checker.as_str()).next() {
        None if !outcome.checked => Verdict::NotJudged,
        None => Verdict::Pass,
        Some("liveness" | world::liveness::CHECK) => Verdict::Liveness,
        Some(_) => Verdict::Correctness,
    };
    let mut report = Report::bare(seed, verdict, Finding::new("", ""));
    let rename = |finding: Finding| Finding { detail: with_names(&finding.detail), ..finding };
    report.findings = outcome.findings.into_iter().map(rename).collect();
    report.faults = outcome.fault_log.counts();
    report.judged_percent = outcome.fault_log.disruptions.judged_percent();
    report.acked_records = outcome.stats.acked_records;
    report.acks = outcome.stats.acks;
    report.fetched_records = outcome.stats.fetched_records;
    report.commits = outcome.stats.commits;
    report.terms = outcome.terms;
    report.waits = outcome.waits;
    report
}

/// CPU time of this process so far, in seconds.
fn cpu_s() -> f64 {
    // SAFETY: getrusage fills the struct that it is given.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_SELF, &mut usage);
        usage
    };
    seconds(&usage)
}

/// The CPU time in a process's resource usage.
pub fn seconds(usage: &libc::rusage) -> f64 {
    let seconds = |time: libc::timeval| time.tv_sec as f64 + time.tv_usec as f64 / 1e6;
    seconds(usage.ru_utime) + seconds(usage.ru_stime)
}

/// Whether the addresses of this process are randomised.
pub fn aslr() -> bool {
    // SAFETY: this argument only queries the current personality.
    let persona = unsafe { libc::personality(ASK_PERSONA) };
    persona & libc::ADDR_NO_RANDOMIZE == 0
}

#[cfg(test)]
mod isolation;
#[cfg(test)]
mod tests;
