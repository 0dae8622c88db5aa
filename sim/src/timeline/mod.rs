//! `norn-sim report`: a run as one HTML page, with everything that happened over its virtual time.
//!
//! The run is recorded, which changes nothing in it. The page needs no other file and no network. `page/` has its parts.
//!
//! A simulated node computes in almost no time. The page therefore takes the message or disk operation that
//! has just arrived as the cause of an event. The chart library is copied into each page from `target/chart`,
//! where `make chart` installs it. That folder is searched for above the binary and above the working
//! directory.

mod disks;
mod facts;
mod from_file;
mod messages;
mod partitions;
mod request;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use clap::Args;
use norn_clients::check::Event;
use norn_clients::client::REQUESTS;
use norn_clients::workload::names;
use norn_env::sim::World;
use norn_env::sim::recording::Recorded;
use serde::Serialize;

use self::disks::DiskUse;
use self::messages::Message;
use self::partitions::Step;
use crate::cli::{STALL_LIMIT_S, Which, stall_limit};
use crate::report::{Finding, Report, Verdict};
use crate::run::logs::{LogLine, PHASES};
use crate::run::{RunOptions, run, waits};
use crate::tape::mirror::at_source;
use crate::world::{FaultLog, FaultPeriod};

/// The chart library, which `sim/chart.sh` installs. The page contains it, and so opens without a network.
const LIBRARY: &str = "target/chart/echarts.min.js";

/// The parts of the page's script. Each uses the constants of those before it.
const SCRIPT: [&str; 5] = [
    include_str!("page/view.js"),
    include_str!("page/chart.js"),
    include_str!("page/wait_graph.js"),
    include_str!("page/event.js"),
    include_str!("page/controls.js"),
];

/// Selects a scenario, and where to write its report.
#[derive(Debug, Args)]
pub struct ReportArgs {
    #[command(flatten)]
    which: Which,
    /// The file to write the HTML report to.
    #[arg(long, short, value_name = "FILE", default_value = "report.html")]
    out: PathBuf,
    /// Stop at this virtual time, in seconds, without running the checkers.
    #[arg(long, value_name = "SECONDS")]
    until: Option<f64>,
    /// Report a hang if virtual time does not advance for this many seconds of real time. 0 disables the limit.
    #[arg(long, value_name = "SECONDS", default_value_t = STALL_LIMIT_S)]
    stall_limit: u64,
}

/// Runs the world and writes its page.
pub fn write(args: &ReportArgs) -> Result<Verdict> {
    let run_options = RunOptions {
        until: args.until.map(|seconds| Duration::from_secs_f64(seconds.max(0.0))),
        stall_limit: stall_limit(args.stall_limit),
        records: true,
        ..RunOptions::default()
    };
    let report = run(args.which.tape()?, run_options);
    write_page(&args.out, &report, report.line())?;
    println!("{}", report.first_finding());
    println!("{}", report.line());
    println!("open {}", args.out.display());
    Ok(report.verdict)
}

/// Writes the page of a run that was recorded, with `line` as its summary.
pub fn write_page(path: &Path, report: &Report, line: String) -> Result<()> {
    let page = page(report, line, &library()?);
    fs::write(path, page).map_err(|error| anyhow!("cannot write {}: {error}", path.display()))
}

/// Reads the chart library from the source tree around this binary or the working directory, so that no build needs npm.
fn library() -> Result<String> {
    let places: Vec<_> = [std::env::current_exe(), std::env::current_dir()].into_iter().flatten().collect();
    let mut roots = places.iter().flat_map(|place| place.ancestors());
    roots.find_map(|root| fs::read_to_string(root.join(LIBRARY)).ok()).with_context(|| {
        format!(
            "the report needs {LIBRARY}: run `make chart` (needs npm) in Norn's source tree, and then \
             repeat this command"
        )
    })
}

fn page(report: &Report, line: String, library: &str) -> String {
    let Report { commit, findings, waits, errors, timeline, .. } = report;
    let wait_graph = waits::graph(waits);
    let timeline = timeline.as_deref();
    let data = Data { line, commit, findings, waits, wait_graph, errors, timeline };
    // Within a script element, only its end would be interpreted.
    let data = serde_json::to_string(&data).unwrap_or_default().replace("</", "<\\/");
    // The marks are replaced from the last to the first, so that a mark within a part is never the first of its kind.
    include_str!("page/page.html")
        .replacen("{{script}}", &SCRIPT.concat(), 1)
        .replacen("{{library}}", library, 1)
        .replacen("{{data}}", &data, 1)
        .replacen("{{style}}", include_str!("page/style.css"), 1)
        .replacen("{{title}}", &format!("seed {}: {}", report.seed, report.verdict), 1)
}

/// The data that the page's script receives.
#[derive(Serialize)]
struct Data<'a> {
    line: String,
    commit: &'a str,
    findings: &'a [Finding],
    waits: &'a [String],
    wait_graph: Vec<waits::Arrow<'a>>,
    errors: &'a [String],
    timeline: Option<&'a Timeline>,
}

/// The events of a run. Times are virtual, in microseconds. A track is a node's row in the chart, given as an index into `tracks`.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Timeline {
    end: u64,
    /// The names of the nodes, brokers first.
    #[serde(rename = "lanes")]
    tracks: Vec<String>,
    phases: Vec<(u64, String)>,
    faults: Vec<FaultShown>,
    requests: Vec<RequestShown>,
    lines: Vec<Line>,
    messages: Vec<Message>,
    disks: Vec<DiskUse>,
    partitions: BTreeMap<String, Vec<Step>>,
    /// The newest epoch of each partition so far, by the suffix that names its cluster.
    #[serde(skip)]
    newest: BTreeMap<&'static str, BTreeMap<String, i64>>,
    /// The log lines of brokers with the names of their nodes, in order. The page has them as `lines`.
    #[serde(skip)]
    pub log: Vec<(String, LogLine)>,
}

/// From, to, the track (`None` for several), and the fault.
type FaultShown = (u64, u64, Option<usize>, String);

/// The track, when the request was sent and when it ended, its name, how it ended, and the track of the broker.
type RequestShown = (usize, u64, u64, String, String, Option<usize>);

/// A time, the track, the level (`FACT` for what a client learned), the module, and the text.
type Line = (u64, usize, &'static str, String, String);

impl Timeline {
    /// The timeline of a recorded run. The times of the clients' `history` count from `history_began`.
    pub fn new(
        world: &World,
        lines: Vec<LogLine>,
        faults: &FaultLog,
        history: &[Event],
        history_began: Duration,
    ) -> Self {
        let recorded = world.trace().take_recorded();
        let tracks = Tracks::new(world, &lines, &recorded);
        let mut timeline = Timeline {
            end: us(world.elapsed()),
            tracks: tracks.names.clone(),
            faults: faults.periods.iter().map(|period| fault(period, &tracks)).collect(),
            messages: messages::matched(&recorded, &tracks),
            disks: disks::uses(&recorded, &tracks),
            ..Timeline::default()
        };
        if let Some(source) = faults.source.as_ref().and_then(|source| source.try_lock()) {
            timeline.faults.extend(source.periods.iter().map(|FaultPeriod { fault, span }| {
                let track = fault.node_name().and_then(|name| tracks.named(&at_source(&name)));
                (us(*span.start()), us(*span.end()), track, fault.at_source())
            }));
        }
        for line in lines {
            timeline.add(line, &tracks);
        }
        timeline.add_facts(history, history_began, &tracks);
        timeline
    }

    /// Adds what the clients learned, and sorts all lines.
    fn add_facts(&mut self, history: &[Event], began: Duration, tracks: &Tracks) {
        self.lines.extend(history.iter().filter_map(facts::describe).filter_map(|(client, at, text)| {
            let track = tracks.named(&names::node(client))?;
            Some((us(at + began), track, "FACT", String::new(), text))
        }));
        self.lines.sort_by_key(|(at, ..)| *at);
    }

    fn add(&mut self, line: LogLine, tracks: &Tracks) {
        let at = us(line.at);
        match line.target {
            PHASES => self.phases.push((at, line.text())),
            REQUESTS => {
                let took = line.field("took_us").and_then(|took| took.parse().ok()).unwrap_or(0);
                let field = |name| line.field(name).unwrap_or_default().to_owned();
                let track = tracks.for_node(line.node);
                let broker = tracks.named(&waits::broker_of(&self.tracks[track], field("broker")));
                self.requests.push((
                    track,
                    at.saturating_sub(took),
                    at,
                    field("api"),
                    field("ended"),
                    broker,
                ));
            }
            _ => {
                let track = tracks.for_node(line.node);
                let suffix = if self.tracks[track].starts_with("source-") { " (source)" } else { "" };
                let newest = self.newest.entry(suffix).or_default();
                for (partition, step) in partitions::steps(&line, track, newest) {
                    self.partitions.entry(partition + suffix).or_default().push(step);
                }
                self.lines.push((at, track, line.level.as_str(), line.target.to_owned(), line.text()));
                self.log.push((self.tracks[track].clone(), line));
            }
        }
    }
}

fn fault(period: &FaultPeriod, tracks: &Tracks) -> FaultShown {
    let FaultPeriod { fault, span } = period;
    let track = fault.node_name().and_then(|name| tracks.named(&name));
    (us(*span.start()), us(*span.end()), track, fault.to_string())
}

fn us(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// The order of the nodes on the page.
struct Tracks {
    names: Vec<String>,
    /// The track of each node, by its number in `norn_env::sim`.
    of: BTreeMap<u64, usize>,
}

impl Tracks {
    fn new(world: &World, lines: &[LogLine], recorded: &[(Duration, Recorded)]) -> Tracks {
        let mut nodes: BTreeSet<u64> = lines.iter().map(|line| line.node).collect();
        for (_, event) in recorded {
            match event {
                Recorded::Sent { src, dst, .. } => nodes.extend([*src, *dst]),
                Recorded::Disk { node, .. } => {
                    nodes.insert(*node);
                }
                Recorded::Arrived { .. } => {}
            }
        }
        let mut nodes: Vec<(u64, String)> =
            nodes.into_iter().map(|node| (node, world.node_name(node))).collect();
        // The simulator itself comes last.
        nodes.sort_by_key(|(node, name)| (*node == 0, !name.starts_with("broker"), *node));
        Tracks {
            of: nodes.iter().enumerate().map(|(track, (node, _))| (*node, track)).collect(),
            names: nodes
                .into_iter()
                .map(|(node, name)| if node == 0 { "simulator".to_owned() } else { name })
                .collect(),
        }
    }

    fn for_node(&self, node: u64) -> usize {
        self.of.get(&node).copied().unwrap_or_default()
    }

    fn named(&self, name: &str) -> Option<usize> {
        self.names.iter().position(|track| track == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_in_the_data_cannot_end_the_pages_script() {
        let finding = Finding::new("order", "</script><b>{{script}}");
        let page = page(&Report::bare(7, Verdict::Correctness, finding), String::new(), "");
        assert!(page.contains("<title>seed 7: correctness</title>"));
        assert!(page.contains("<\\/script><b>{{script}}"));
        assert_eq!(page.matches("</script>").count(), 3);
    }

    #[test]
    fn a_recorded_run_has_its_nodes_and_disks() {
        let options = RunOptions { records: true, ..RunOptions::default() };
        let timeline = run(crate::tape::Tape::idle(5), options).timeline.unwrap();
        assert_eq!(timeline.tracks[0], "broker-1");
        // The run's log lines are missing if another test of this process has installed the subscriber before.
        assert!(!timeline.disks.is_empty());
    }
}
