//! The phases of a run against real brokers. The caller injects the faults, and reports each on standard input.
//!
//! Such a run cannot observe when the cluster has recovered. The checks therefore tolerate a fault's effects on all requests for
//! fixed times, and `undisturbed` is skipped.
//!
//! `--kafka` relaxes the checks for Apache Kafka in these points:
//!
//! - Kafka notes the high watermark before it reads (`Partition.readRecords`), so a Fetch response may
//!   contain records above the high watermark that it states.
//! - A Kafka broker describes its own copy of the metadata, which may lack an acknowledged change.
//!   `metadata-linearizable` and its clients are therefore left out.
//! - CreateTopics of a new name may get TOPIC_ALREADY_EXISTS, because a Kafka broker can forward the request
//!   twice across a controller change.
//! - No topic is compacted, because a Kafka replica that was offline can keep a deleted key.
//! - There are no share groups, whose checks have not been tried on Kafka.
//! - Segments are larger than any batch, because Kafka otherwise answers RECORD_LIST_TOO_LARGE.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use norn_clients::check::file::{FaultLine, HistoryFile, Run};
use norn_clients::check::{CheckContext, Event, FaultSpan, History};
use norn_clients::workload::share_plan::SharePlan;
use norn_clients::workload::{ClientMisbehaviour, Phase, Plan, Role, Workload, WorldShape, names};
use norn_env::seeded::Stream;
use norn_env::task::{self, Tasks};
use norn_env::{clock, wait_report};
use serde::Deserialize;
use tokio::sync::watch;

/// The time limit of each phase without faults.
const PHASE_MAX: Duration = Duration::from_secs(120);
/// How long a response may take after the faults. It is generous because a real machine also runs other work.
const LATENCY_MAX: Duration = Duration::from_secs(4);
/// The smallest segment size for Kafka. It exceeds the largest batch of any producer.
const KAFKA_SEGMENT_BYTES_MIN: u32 = 16_000;

/// Runs the clients of a seed against a new Kafka cluster, and writes their history for `norn-sim check-history`.
///
/// Once the topics exist, the program prints the start time of its history, in Unix ms. The clients then run until standard input
/// is closed. Each input line describes a fault that has ended, with times in Unix ms:
/// {"what": "pause", "broker": 0, "from": 1700000000000, "to": 1700000002000, "isolated": [0]}
#[derive(Parser)]
struct Args {
    /// The advertised addresses of all brokers, separated by commas.
    #[arg(long, value_name = "IP:PORT", value_delimiter = ',', required = true)]
    brokers: Vec<SocketAddr>,
    /// The seed that chooses topics and clients.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Check only what Apache Kafka guarantees: a Fetch may return records above the high watermark that it reports, a describe
    /// request may miss an acknowledged change, and a new topic may be reported as already existing.
    #[arg(long)]
    kafka: bool,
    /// Add groups that use the consumer protocol. The value must equal the brokers' `group.consumer.session.timeout.ms`, and the
    /// brokers must also permit it as the session timeout of classic members.
    #[arg(long, value_name = "MS")]
    group_session_ms: Option<u16>,
    /// The file to write the history to.
    #[arg(long, value_name = "FILE", default_value = "history.jsonl")]
    out: PathBuf,
}

/// A line of standard input. Brokers are indexes of `--brokers`.
#[derive(Deserialize)]
struct Fault {
    what: String,
    broker: usize,
    from: i64,
    to: i64,
    /// The brokers that may not have learned during the fault that they were replaced as leaders.
    isolated: Vec<usize>,
}

pub fn main() -> ExitCode {
    let args = Args::parse();
    let written = File::create(&args.out).and_then(|out| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(drive(&args))?.write(out)
    });
    if let Err(error) = written {
        eprintln!("norn-drive: could not produce the history file {}: {error}", args.out.display());
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

async fn drive(args: &Args) -> io::Result<HistoryFile> {
    let history = History::new();
    let began_ms = clock::wall_ms();
    let (phases, phase) = watch::channel(Phase::Chaos);
    let plan = Arc::new(plan(args));
    let workload = Workload { plan, bootstrap: args.brokers.clone(), history: history.clone(), phase };
    let created = clock::timeout_at(clock::now() + PHASE_MAX, workload.clone().set_up()).await;
    created.map_err(|_| {
        io::Error::other(format!(
            "the topics were not created within {PHASE_MAX:?}: check that all brokers are running"
        ))
    })?;
    let mut clients = Tasks::new();
    for client in &workload.plan.clients {
        let run = workload.clone().run_client(ClientMisbehaviour::default(), client.clone(), 0);
        clients.spawn(names::node(client.number as u32), run);
    }
    println!("{began_ms}");
    let read =
        || serde_json::Deserializer::from_reader(io::stdin()).into_iter().collect::<Result<Vec<Fault>, _>>();
    let faults = task::blocking("the faults", read).await?;
    let healed = history.now();
    history.record(Event::Healed { at: healed });
    phases.send_replace(Phase::Heal);
    let ending = history.begin(names::SETUP, "see all clients end");
    let joining = async move {
        while !clients.is_empty() {
            clients.join_next().await;
        }
    };
    within_limit(&history, joining).await;
    drop(ending);
    phases.send_replace(Phase::ReadBack);
    within_limit(&history, workload.read_back()).await;

    let at = |unix_ms: i64| Duration::from_millis((unix_ms - began_ms).max(0) as u64);
    let span = |fault: &Fault| at(fault.from)..=at(fault.to);
    let isolated =
        |fault: &Fault| fault.isolated.iter().map(|broker| (*broker, span(fault))).collect::<Vec<_>>();
    let mut isolations: Vec<_> = faults.iter().flat_map(isolated).collect();
    isolations.sort_by_key(|(_, span)| *span.start());
    let context = CheckContext {
        // TCP backoff and process startup take unknown times, so latency is checked only after all faults.
        fault_spans: vec![FaultSpan { client: None, span: Duration::ZERO..=healed }],
        latencies_max: [LATENCY_MAX; 2],
        healed,
        isolations,
        // `began_ms` and the time of the history are each rounded down by up to 1 ms.
        clock_max_ms: Some(began_ms + 2),
        has_early_high_watermark: args.kafka,
        single_broker: args.brokers.len() == 1,
        is_replicated: args.brokers.len() > 1,
        ..CheckContext::default()
    };
    let line = |fault: &Fault| FaultLine {
        node: norn_clients::broker_name(fault.broker),
        what: fault.what.clone(),
        span: span(fault),
    };
    let run = Run { seed: args.seed, end: history.now(), context };
    Ok(HistoryFile {
        run,
        events: history.with(|events| events.to_vec()),
        faults: faults.iter().map(line).collect(),
        log: vec![],
    })
}

/// Returns the seed's topics and clients. No record loss is tolerated, and no topic sets `flush.mode`, which only Norn supports.
fn plan(args: &Args) -> Plan {
    let mut rng = Stream::detached(args.seed, "tape/workload");
    let mut plan = Plan::draw(&mut rng, &WorldShape::default());
    // In Kafka, a replica that was offline can keep a deleted key.
    if !args.kafka {
        plan.add_compacted_topic(&Stream::detached(args.seed, "tape/compaction"));
    }
    plan.add_transactions(&Stream::detached(args.seed, "tape/transactions"));
    if !args.kafka {
        plan.add_share_groups(&Stream::detached(args.seed, "tape/share-groups"));
    }
    for topic in &mut plan.topics {
        topic.configs.remove("flush.mode");
        topic.sync = true;
        // Kafka refuses a batch that is larger than a segment.
        if args.kafka
            && let Some(bytes) = topic.configs.get_mut("internal.segment.bytes")
        {
            let drawn: u32 = bytes.parse().unwrap_or(0);
            *bytes = drawn.max(KAFKA_SEGMENT_BYTES_MIN).to_string();
        }
    }
    if let Some(session_ms) = args.group_session_ms {
        let groups_rng = Stream::detached(args.seed, "tape/groups");
        let groups = plan.add_groups(&groups_rng, session_ms.into());
        groups.has_copiers = true;
    }
    plan.forwards_twice = args.kafka;
    keep_default_bounds(&mut plan);
    if args.kafka {
        plan.clients.retain(|client| client.role != Role::Contender);
    }

    // Real time is expensive, so clients pause less and time out sooner.
    for client in &mut plan.clients {
        client.think_ms /= 5;
        client.style.request_timeout_ms = LATENCY_MAX.as_millis() as u64;
    }
    match args.brokers.len().min(3) {
        1 => plan,
        replicas => plan.replicated(replicas as i16, &rng),
    }
}

/// Gives share groups settings that brokers allow by default. The delivery limit is the highest allowed, so that lost responses
/// rarely exhaust it.
fn keep_default_bounds(plan: &mut Plan) {
    for client in &mut plan.clients {
        if let Role::Share(SharePlan { group, .. }) = &mut client.role {
            group.lock_ms = 15_000;
            group.delivery_limit = 10;
            group.locks_max = group.locks_max.max(100);
        }
    }
}

/// Awaits a phase. After its time limit, records the operations that have not ended.
async fn within_limit(history: &History, phase: impl Future<Output = ()>) {
    let mut phase = std::pin::pin!(phase);
    if clock::timeout_at(clock::now() + PHASE_MAX, &mut phase).await.is_err() {
        history.record_overdue(wait_report::summarise(wait_report::snapshot().await));
    }
}
