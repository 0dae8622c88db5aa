//! Collects the logged errors for the report, and all log lines for the HTML report. Prints log lines on demand, with virtual
//! times.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use madsim::time::TimeHandle;
use norn_broker::expand_log_filter;
use norn_env::sim::node;
use norn_env::sync::Mutex;
use norn_log::LogId;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::{LevelFilter, Targets, filter_fn};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;

use super::secrets::{self, Search};

/// The maximum number of errors that are kept per code. A shared limit would let tolerated errors hide an unexplained one.
const ERRORS_MAX: usize = 1_000;

/// An error line, or the error with which a process has ended.
#[derive(Clone, Debug, Default)]
pub struct Logged {
    /// The virtual time of the line.
    pub at: Duration,
    /// The number of the node in `norn_env::sim`.
    pub node: u64,
    /// The text, which only reports use.
    pub line: String,
    /// The field `code`; empty if the line has none.
    pub code: String,
    /// The subject, from the field `log` or from the fields with these names.
    pub topic: Option<String>,
    pub partition: Option<i32>,
    pub file: Option<String>,
}

impl Logged {
    /// Whether the error concerns this partition. An error that names only a topic concerns all its partitions.
    pub fn concerns(&self, topic: &str, partition: i32) -> bool {
        self.topic.as_deref() == Some(topic) && self.partition.is_none_or(|own| own == partition)
    }
}

impl Visit for Logged {
    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "code" => self.code = value.to_owned(),
            "topic" => self.topic = Some(value.to_owned()),
            "partition" => self.partition = value.parse().ok(),
            "file" => self.file = Some(value.to_owned()),
            "log" if let Some((topic, partition)) = LogId::parse_dir_name(value) => {
                self.topic = Some(topic.to_owned());
                self.partition = Some(partition);
            }
            _ => {}
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

/// The target of lines that name the world's phases.
pub const PHASES: &str = "norn_sim::phase";

/// A line of a recorded run.
#[derive(Clone, Debug)]
pub struct LogLine {
    /// The virtual time of the line.
    pub at: Duration,
    /// The number of the node in `norn_env::sim`.
    pub node: u64,
    pub level: Level,
    pub target: &'static str,
    pub message: String,
    pub fields: Vec<(&'static str, String)>,
}

impl LogLine {
    /// The value of a field.
    pub fn field(&self, name: &str) -> Option<&str> {
        self.fields.iter().find(|(field, _)| *field == name).map(|(_, value)| value.as_str())
    }

    /// The message with its fields.
    pub fn text(&self) -> String {
        self.fields.iter().fold(self.message.clone(), |text, (name, value)| format!("{text} {name}={value}"))
    }
}

/// The recorded lines of a world. Another thread reads them if the world hangs.
pub type Lines = Arc<Mutex<Vec<LogLine>>>;

thread_local! {
    /// The errors of the world on this thread.
    static ERRORS: RefCell<Vec<Logged>> = const { RefCell::new(vec![]) };
    /// The number of errors with each code.
    static COUNTS: RefCell<BTreeMap<String, usize>> = const { RefCell::new(BTreeMap::new()) };
    /// All lines, if the run is recorded.
    static LINES: Lines = Lines::default();
}

/// Installs the subscriber of this process. An invalid filter lets all lines through. `records` keeps lines for [`lines`].
pub fn install(filter: Option<&str>, records: bool) {
    let is_error = |metadata: &Metadata<'_>| metadata.is_event() && *metadata.level() == Level::ERROR;
    let checked = filter_fn(move |metadata| is_error(metadata) || secrets::reads(metadata));
    let checked = checked.with_max_level_hint(LevelFilter::DEBUG);
    if filter.is_none() && !records {
        // madsim enters a span at each poll, which is expensive. Only a filter of the whole subscriber disables spans.
        let _is_second_run = tracing_subscriber::registry().with(Keep).with(Search).with(checked).try_init();
        return;
    }

    let keep = Keep.and_then(Search).with_filter(checked);
    let printed = filter.map(|filter| {
        // madsim's span would name the node a second time. A later directive of the user replaces this one.
        let with_default = |filter| EnvFilter::try_new(expand_log_filter(&format!("madsim=off,{filter}")));
        let filter = with_default(filter).unwrap_or_else(|_| EnvFilter::new("trace"));
        tracing_subscriber::fmt::layer().with_timer(Virtual).with_ansi(false).with_filter(filter)
    });
    // A second run in one process keeps the first subscriber.
    let _ = tracing_subscriber::registry().with(keep).with(printed).with(records.then(recorder)).try_init();
}

/// A layer that keeps the lines of brokers and clients.
fn recorder<S: Subscriber + for<'a> LookupSpan<'a>>() -> impl Layer<S> {
    let filter = expand_log_filter(
        "norn_broker=debug,norn_core=debug,norn_log=debug,norn_quorum=debug,norn_sim=trace",
    );
    let targets: Targets = filter.parse().expect("the filter is valid");
    Record.with_filter(targets)
}

/// The recorded lines of this thread.
pub fn lines() -> Lines {
    LINES.with(Lines::clone)
}

/// The errors of this thread, without the first `known` ones.
pub fn errors(known: usize) -> Vec<Logged> {
    ERRORS.with_borrow(|errors| errors[known..].to_vec())
}

/// Begins a printed line with the virtual time and the node.
struct Virtual;

impl FormatTime for Virtual {
    fn format_time(&self, w: &mut Writer<'_>) -> fmt::Result {
        let now = TimeHandle::try_current().map_or(0.0, |time| time.elapsed().as_secs_f64());
        write!(w, "{now:11.6}s")?;
        // Node 0 is the simulator.
        match norn_env::sim::try_world().map(|world| (world, node::current())) {
            Some((world, node @ 1..)) => write!(w, " {}", world.node_name(node)),
            _ => Ok(()),
        }
    }
}

/// The message of a line of the audit log, which the world's observers get.
pub struct Audited(pub String);

impl Visit for Audited {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "message" {
            self.0 = format!("{value:?}");
        }
    }
}

struct Keep;

impl<S: Subscriber> Layer<S> for Keep {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if event.metadata().target() == "norn_broker::audit" {
            let mut line = Audited(String::new());
            event.record(&mut line);
            norn_env::sim::probes::observe(&line);
        }
        if *event.metadata().level() != Level::ERROR {
            return;
        }
        // Outside of the runtime there is no node.
        let (at, node) =
            TimeHandle::try_current().map_or((Duration::ZERO, 0), |time| (time.elapsed(), node::current()));
        let mut line = Line(format!("{:.3}s {}:", at.as_secs_f64(), event.metadata().target()));
        event.record(&mut line);
        let mut error = Logged { at, node, line: line.0, ..Logged::default() };
        event.record(&mut error);

        COUNTS.with_borrow_mut(|counts| {
            let count = counts.entry(error.code.clone()).or_default();
            *count += 1;
            if *count <= ERRORS_MAX {
                ERRORS.with_borrow_mut(|errors| errors.push(error));
            }
        });
    }
}

struct Record;

impl<S: Subscriber> Layer<S> for Record {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        // Outside of the runtime there is no node.
        let Some(time) = TimeHandle::try_current() else { return };
        let metadata = event.metadata();
        let mut line = LogLine {
            at: time.elapsed(),
            node: node::current(),
            level: *metadata.level(),
            target: metadata.target(),
            message: String::new(),
            fields: vec![],
        };
        event.record(&mut line);
        LINES.with(|lines| lines.lock().push(line));
    }
}

impl Visit for LogLine {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        match field.name() {
            "message" => self.message = format!("{value:?}"),
            name => self.fields.push((name, format!("{value:?}"))),
        }
    }
}

/// The message and the fields of an event, each after a blank.
pub(super) struct Line(pub String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let _ = match field.name() {
            "message" => write!(self.0, " {value:?}"),
            name => write!(self.0, " {name}={value:?}"),
        };
    }
}
