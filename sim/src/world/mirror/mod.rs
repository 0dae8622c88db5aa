//! A world's mirror. Its `source` is a second cluster with its own faults, in which each topic has a `writer`. An `operator`
//! takes each topic through its promotion, while a `reader` uses the mirrored topic. The `history` compares what the leaders of
//! both clusters write. The `scenarios` add topics that must not be mirrored.
//!
//! These clients are no part of the world's history. The mirror is deleted and its source stopped before the final read.
//!
//! The source's hosts are `source-1` to `source-3`, with the same node ids as the mirroring brokers. A tape
//! lists their faults in `mirror.faults`, where a `link-` fault affects the link between the two clusters. In
//! two of three worlds the source imitates Kafka's responses. To see whether a failure depends on that, set
//! `mirror.dialect` to `norn`.
//!
//! Corrupt records explain a step that does not finish, but never a wrong record.
//!
//! # Not covered
//!
//! - The source is always Norn, without TLS. It always has topic ids and leader epochs, and sends no batch
//!   beyond the last stable offset.
//! - The source's cluster id never changes, and none of its ACLs denies the mirror. Its groups have no
//!   members, and commit no offsets in transactions.
//! - No mirror logs in with SCRAM. Nothing counts its connections, or requires that it returns to its
//!   bootstrap addresses.
//! - Nothing requires that the mirror asks the source's brokers for leaders in turn, which matters only while
//!   one of them is isolated.
//! - The rate limit is checked only within each broker. The reported lag is not compared with the logs, and
//!   most warnings are not checked.
//! - A missing incompatibility is noticed only for a taken name, fewer replicas and `flush.mode`.
//! - Nothing checks that a promoted topic inherits defaults, or that the start offsets of share groups are
//!   held back.
//! - A divergence may go unnoticed in a compacted or tiered copy, which may lack its last batch.
//! - No source was itself promoted, no group is excluded, and nobody runs `norn mirror recopy`.

mod commands;
mod dialect;
mod goals;
mod history;
mod incompatibilities;
mod operator;
mod original;
mod reader;
mod relay;
mod results;
mod scenarios;
mod source;
mod status;
mod writer;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use norn_clients::workload::Phase;
use norn_core::metadata::Topic;
use norn_env::sim::{Stream, node, world};
use norn_env::sync::Mutex;
use norn_env::{clock, task};
use tokio::sync::watch;

use self::history::MirrorHistory;
use self::incompatibilities::Causes;
pub use self::relay::start_relay;
use self::results::Results;
use self::source::Source;
pub use self::source::SourceHosts;
use self::writer::Written;
use super::{Cluster, ConfigRejected, addresses, host_numbers, on_host};
use crate::faults::Fault;
use crate::invariants::Checked;
use crate::report::Finding;
use crate::tape::Tape;
use crate::tape::mirror::{Mirror, MirroredTopic};

const EQUAL: &str = "mirror-equal";
const PROGRESS: &str = "mirror-progress";
const OFFSETS: &str = "mirror-offsets";
const PROMOTE: &str = "mirror-promote";
const INCOMPATIBILITIES: &str = "mirror-differences";
const STATUS: &str = "mirror-status";

/// The name of the mirror.
const NAME: &str = "old";

/// The writers that records name.
const SOURCE_CLIENT: u32 = 1;
const MOVED_CLIENT: u32 = 2;
/// One group commits only at the source. The other one has moved early, and commits in both clusters.
const STAYING_GROUP: &str = "mir-staying";
const MOVED_GROUP: &str = "mir-moved";
const SHARE_GROUP: &str = "mir-share";
const OFFSETS_TOPIC: &str = "__consumer_offsets";

const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// The time limit for each step after the faults. It is that of the other changes, which may be under way meanwhile.
const ENDS_WITHIN: Duration = Duration::from_secs(120);
/// How long a step is retried if corrupt records may prevent it.
const TRIED_FOR: Duration = Duration::from_secs(10);

impl Cluster {
    fn image(&self) -> Arc<norn_core::metadata::Image> {
        self.fault_log.lock().newest.image()
    }

    fn serving(&self) -> Vec<SocketAddr> {
        addresses(self.hosts.iter().filter(|host| host.is_broker() && host.serves()))
    }

    /// Whether a topic may have corrupt records that no replica can provide.
    fn is_corrupt(&self, topic: &str) -> bool {
        let log = self.fault_log.lock();
        log.corrupted.iter().any(|flip| flip.topic == topic)
            || (log.is_corrupt(topic, None) && log.may_have_lost(topic, None, true))
    }

    fn has_recreated(&self, topic: &str) -> bool {
        self.fault_log.lock().applied().any(|fault| *fault == Fault::Recreate { topic: topic.to_owned() })
    }

    /// Whether a topic with the default `flush.mode` may have lost committed records.
    fn may_have_lost(&self, topic: &str) -> bool {
        let is_sync = self.hosts[0].setting("flush.mode").is_none_or(|mode| mode == "sync");
        self.is_corrupt(topic) || self.fault_log.lock().may_have_lost(topic, None, is_sync)
    }
}

/// The state that all parts of the mirror's simulation share.
struct Shared {
    seed: u64,
    spec: Mirror,
    /// Whether the mirroring cluster has an authorizer from its start.
    has_acls: bool,
    /// Whether the operator requests a planned promotion before the source's clients have stopped.
    has_hasty_operator: bool,
    source: Cluster,
    mirror: Cluster,
    phase: watch::Receiver<Phase>,
    history: Mutex<MirrorHistory>,
    causes: Mutex<Causes>,
    results: Mutex<Results>,
    /// Whether the faults and the operator of the source have ended.
    is_source_healed: AtomicBool,
    /// The first finding of each check.
    findings: Mutex<Vec<Finding>>,
}

impl Shared {
    fn has_faults(&self) -> bool {
        *self.phase.borrow() < Phase::Heal
    }

    fn note(&self, checked: Checked) {
        let (Err(finding), mut findings) = (checked, self.findings.lock()) else { return };
        if findings.iter().all(|known| known.checker != finding.checker) {
            tracing::warn!(target: "norn_sim::invariant", "{}: {}", finding.checker, finding.detail);
            findings.push(finding);
        }
    }

    /// Waits for a time of the run, at most until the end of the faults.
    async fn wait_until(&self, ms: u64) {
        while self.has_faults() && !has_come(ms) {
            clock::sleep(POLL_INTERVAL / 4).await;
        }
    }
}

fn has_come(ms: u64) -> bool {
    world().elapsed() >= Duration::from_millis(ms)
}

/// One topic in both clusters. Clones refer to the same.
#[derive(Clone)]
struct Pair {
    shared: Arc<Shared>,
    spec: MirroredTopic,
    written: Arc<Mutex<Written>>,
}

impl Pair {
    fn name(&self) -> &str {
        &self.spec.plan.name
    }

    fn original(&self) -> Option<Arc<Topic>> {
        self.shared.source.image().topic_by_name(self.name()).cloned()
    }

    fn copy(&self) -> Option<Arc<Topic>> {
        self.shared.mirror.image().topic_by_name(self.name()).cloned()
    }

    fn is_promoted(&self) -> bool {
        self.copy().is_some_and(|copy| copy.mirrored().is_none())
    }

    fn rng(&self, user: &str) -> Stream {
        Stream::traced(self.shared.seed, &format!("{}/{user}", self.name()))
    }

    fn fail(&self, checker: &str, detail: String) {
        self.shared.note(Err(Finding::new(checker, format!("{}: {detail}", self.name()))));
    }
}

/// Starts the source cluster and the clients, if the run's description (`tape`) has a mirror. The future returns the failed
/// checks, some time after fault injection has ended.
pub fn start(
    tape: &Tape,
    mirror: &Cluster,
    phase: &watch::Receiver<Phase>,
) -> impl Future<Output = Vec<Finding>> + use<> {
    let running = tape.mirror.as_ref().map(|spec| {
        let source = Source::start(spec.source_tape(tape), spec.dialect)?;
        mirror.fault_log.lock().source = Some(source.cluster.fault_log.clone());
        let shared = Shared {
            seed: tape.seed,
            spec: spec.clone(),
            has_acls: tape.world.security.auth.is_some() && !tape.is_secured_later(),
            has_hasty_operator: tape.world.hasty_operator,
            source: source.cluster.clone(),
            mirror: mirror.clone(),
            phase: phase.clone(),
            history: Mutex::default(),
            causes: Mutex::default(),
            results: Mutex::default(),
            is_source_healed: AtomicBool::new(false),
            findings: Mutex::default(),
        };
        Ok::<_, ConfigRejected>(task::spawn("mirror", run(observed(shared), source)))
    });
    async move {
        match running {
            Some(Ok(running)) => running.await.unwrap_or_default(),
            Some(Err(rejected)) => vec![Finding::new("harness", format!("at the source, {rejected}"))],
            None => vec![],
        }
    }
}

fn observed(shared: Shared) -> Arc<Shared> {
    let shared = Arc::new(shared);
    let of_source = shared.clone();
    let of_mirror = shared.clone();
    super::observe(&shared.source.hosts, move |value| {
        if let Some(observation) = value.downcast_ref() {
            of_source.history.lock().observe_source(node::current(), observation);
            of_source.causes.lock().observe_source(observation);
        }
    });
    super::observe(&shared.mirror.hosts, move |value| {
        if let Some(observation) = value.downcast_ref() {
            // The clients of the liveness phase write to promoted topics too.
            if *of_mirror.phase.borrow() == Phase::Done {
                return;
            }
            of_mirror.note(of_mirror.history.lock().observe_mirror(observation));
            of_mirror.causes.lock().observe_mirror(observation);
        }
    });
    shared
}

async fn run(shared: Arc<Shared>, source: Source) -> Vec<Finding> {
    let pair =
        |spec: &MirroredTopic| Pair { shared: shared.clone(), spec: spec.clone(), written: Arc::default() };
    let pairs: Vec<_> = shared.spec.topics.iter().map(pair).collect();
    let writers = futures::future::join_all(pairs.iter().cloned().map(writer::run));
    let _writers = task::spawn("writers", on_host("source-clients", host_numbers::SOURCE_CLIENTS, writers));
    futures::join!(
        source.inject(&shared),
        on_host("mirror-clients", host_numbers::MIRROR_CLIENTS, operator::run(shared.clone(), pairs))
    );
    // A finding at the source is closer to the cause than its effects on the mirror.
    let mut findings = source.stop();
    findings.append(&mut shared.findings.lock());
    findings
}
