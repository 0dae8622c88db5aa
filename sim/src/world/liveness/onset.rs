//! Begins the lasting fault at its onset, as ordinary faults without an end.

use std::fmt;
use std::time::Duration;

use norn_env::clock;
use norn_env::sim::{self, DiskCtl, NetCtl, Stream, probes, world};
use norn_env::task::Tasks;
use norn_log::LogId;

use super::Phase;
use crate::faults::injector::FaultInjector;
use crate::faults::{Direction, DiskVerb, Fault, Operation};
use crate::tape::{Extent, LastingFault, Onset};
use crate::world::BrokerHost;

/// Longer than any phase.
const FOREVER_MS: u64 = 1_800_000;
/// The longest wait for an operation or a probe. The fault then begins without it.
const ONSET_WITHIN: Duration = Duration::from_secs(4);
/// How long the probes are counted, to find those that the load passes.
const PROBES_COUNTED_FOR: Duration = Duration::from_secs(1);
/// How long the healthy nodes have no power in a blackout.
const BLACKOUT_MS: u64 = 1_000;

/// A fault that has begun.
pub struct ActiveFault {
    /// Whether a fault of a disk includes the first data directory.
    pub has_metadata_log: bool,
    began: Duration,
    onset: String,
    faults: Vec<Fault>,
    /// The connection that delivers nothing.
    dropped: Option<u64>,
    /// Each task keeps one fault active.
    _active: Tasks<()>,
}

/// A part of one node's storage.
struct Place {
    dir: usize,
    /// The name of a log in that directory.
    log: Option<String>,
}

/// Waits for the onset, and begins the fault on all faulty nodes.
pub async fn begin(phase: &Phase<'_>) -> ActiveFault {
    let injector = phase.injector.ending_at(clock::now() + Duration::from_millis(FOREVER_MS));
    let rng = Stream::detached(phase.spec.choice, "strike");
    let mut active = Tasks::new();
    let mut affected_path = None;
    let onset = match phase.spec.onset {
        Onset::Timed { after_ms } => {
            clock::sleep(Duration::from_millis(after_ms)).await;
            None
        }
        Onset::AtOperation { operation, skipped } => {
            affected_path = await_operation(phase, operation, skipped, &injector, &mut active).await;
            affected_path.as_ref().map(|path| format!("the {operation:?} of {path}"))
        }
        Onset::AtProbe => await_probe(phase.victims.first(), &rng).await.map(|probe| format!("`{probe}`")),
    };
    if onset.is_some() {
        norn_env::sometimes!("a lasting fault begins at a disk operation or a probe");
    }
    let onset = onset.unwrap_or_else(|| "a random time".to_owned());
    tracing::info!(target: "norn_sim::fault", "from now on {}, beginning at {onset}", phase.spec.fault.description());

    let mut has_metadata_log = false;
    let mut all = vec![];
    for host in &phase.victims.faulty {
        let aimed = affected_path.take().and_then(|path| place_of(host, &path));
        let place = aimed.unwrap_or_else(|| draw_place(host, phase.spec.fault, &rng));
        let dir = affected_dir(phase.spec.fault, &place);
        let faults = faults(phase, host, place, dir);
        let is_of_log = matches!(faults[..], [Fault::LogStall { .. }]);
        has_metadata_log |= !is_of_log && dir.is_none_or(|dir| dir == 0);

        for fault in &faults {
            start(injector.confined_to(dir), fault.clone(), &mut active);
        }
        all.extend(faults);
    }

    let began = world().elapsed();
    let mut dropped = None;
    for host in &phase.victims.faulty {
        match phase.spec.fault {
            LastingFault::Stop => _ = host.ended().await,
            LastingFault::Wipe => wipe(host),
            LastingFault::DroppedConnection => dropped = drop_connection(phase, host, &rng),
            _ => {}
        }
    }
    ActiveFault { has_metadata_log, began, onset, faults: all, dropped, _active: active }
}

/// Replaces the host's last disk. Unlike the fault `disk-replace`, it does not wait until the cluster can do without the data.
fn wipe(host: &BrokerHost) {
    host.lose_power();
    let last = host.data_dirs().pop().expect("a broker has a data directory");
    DiskCtl::current().replace(host.key, &last);
    host.regain_power();
}

/// Holds all packets of one connection between the host and another node, and returns that connection.
fn drop_connection(phase: &Phase<'_>, host: &BrokerHost, rng: &Stream) -> Option<u64> {
    let net = NetCtl::current();
    let is_other = |key: &u64| phase.victims.healthy.iter().any(|other| other.key == *key);
    let mut connections = net.connections();
    connections
        .retain(|connection| connection.nodes.contains(&host.key) && connection.nodes.iter().any(is_other));
    if connections.is_empty() {
        return None;
    }

    let connection = rng.pick(&connections);
    let [client, server] = connection.ends;
    tracing::info!(target: "norn_sim::fault", "the connection from {client} to {server} delivers nothing more");
    net.hold(connection.id, 0);
    net.hold(connection.id, 1);
    Some(connection.id)
}

/// Whether the onset waits for an operation that only a change of the metadata causes.
pub fn needs_new_topics(onset: Onset) -> bool {
    let Onset::AtOperation { operation, .. } = onset else { return false };
    matches!(operation, Operation::Metadata | Operation::Lifecycle)
}

fn start(injector: FaultInjector, fault: Fault, active: &mut Tasks<()>) {
    active.spawn(format!("fault {}", fault.kind()), async move { injector.inject(fault).await });
}

/// Waits until the first faulty node begins such an operation, and returns its path.
async fn await_operation(
    phase: &Phase<'_>,
    operation: Operation,
    mut skipped: u64,
    injector: &FaultInjector,
    active: &mut Tasks<()>,
) -> Option<String> {
    let host = phase.victims.first();
    let timeouts = &phase.timeouts;
    if operation == Operation::Truncation && !phase.spec.fault.keeps_nodes() {
        // A leader that is cut off for a session appends records which its successor lacks.
        let outage = timeouts.silence + timeouts.request + timeouts.latency;
        for fault in cuts(phase, host, Direction::Both, outage.as_millis() as u64) {
            start(injector.clone(), fault, active);
        }
        clock::sleep(outage).await;
        skipped = 0;
    }
    clock::timeout_at(clock::now() + ONSET_WITHIN, operation.next_call(host.key, skipped)).await.ok()?
}

/// Waits until the host passes one of the probes that the load reaches, and returns its name.
async fn await_probe(host: &BrokerHost, rng: &Stream) -> Option<&'static str> {
    let before = sim::probes();
    clock::sleep(PROBES_COUNTED_FOR).await;
    let mut reached = sim::probes();
    reached.retain(|probe, hits| before.get(probe) != Some(&*hits));
    let position = rng.below(reached.len().max(1) as u64) as usize;
    let probe = reached.into_keys().nth(position)?;

    let hit = async { while probes::next_hit(probe).await != host.key {} };
    clock::timeout_at(clock::now() + ONSET_WITHIN, hit).await.ok()?;
    Some(probe)
}

/// The data directory of a path, and its log if it belongs to one.
fn place_of(host: &BrokerHost, path: &str) -> Option<Place> {
    for (dir, root) in host.data_dirs().iter().enumerate() {
        let Some(below) = path.strip_prefix(&format!("{root}/")) else { continue };
        let name = below.split('/').next().filter(|name| LogId::parse_dir_name(name).is_some());
        return Some(Place { dir, log: name.map(str::to_owned) });
    }
    None
}

/// Any data directory of the host, or any log that the clients write.
fn draw_place(host: &BrokerHost, fault: LastingFault, rng: &Stream) -> Place {
    let any_dir = Place { dir: rng.below(host.data_dirs().len() as u64) as usize, log: None };
    if fault != (LastingFault::DiskStall { extent: Extent::Log }) {
        return any_dir;
    }

    let mut files = DiskCtl::current().files(host.key);
    files.retain(|file| {
        let is_written = file.path.contains("/__") || file.path.contains("/liveness-");
        is_written && !file.path.contains("/liveness-new") && file.path.ends_with("/partition.metadata")
    });
    if files.is_empty() {
        return any_dir;
    }
    place_of(host, &rng.pick(&files).path).unwrap_or(any_dir)
}

/// The one data directory that the fault affects; `None` if it affects all, or no disk.
fn affected_dir(fault: LastingFault, place: &Place) -> Option<usize> {
    match fault {
        LastingFault::DiskStall { extent: Extent::Directory | Extent::Log }
        | LastingFault::WriteStall
        | LastingFault::DiskError { is_whole_node: false, .. }
        | LastingFault::DiskFull { is_whole_node: false, .. } => Some(place.dir),
        _ => None,
    }
}

/// The ordinary faults that make up the lasting fault on one host.
fn faults(phase: &Phase<'_>, host: &BrokerHost, place: Place, dir: Option<usize>) -> Vec<Fault> {
    let broker = host.index;
    let for_ms = FOREVER_MS;
    let fault = match phase.spec.fault {
        LastingFault::Kill => Fault::Kill { broker, down_ms: for_ms },
        LastingFault::Stop => Fault::GracefulStop { broker, down_ms: for_ms },
        LastingFault::PowerLoss => Fault::PowerLoss { broker, down_ms: for_ms },
        LastingFault::Blackout => {
            let brief = |other: &BrokerHost| Fault::PowerLoss { broker: other.index, down_ms: BLACKOUT_MS };
            let lasting = Fault::PowerLoss { broker, down_ms: for_ms };
            return phase.victims.healthy.iter().map(brief).chain([lasting]).collect();
        }
        LastingFault::Wipe | LastingFault::DroppedConnection => return vec![],
        LastingFault::Pause => Fault::Pause { broker, for_ms },
        LastingFault::Isolation { cut } => return cuts(phase, host, cut, for_ms),
        LastingFault::DiskStall { extent } => match place.log {
            Some(log) if extent == Extent::Log => Fault::LogStall { broker, log, for_ms },
            _ => Fault::DiskStall { broker, dir, for_ms },
        },
        LastingFault::WriteStall => Fault::WriteStall { broker, dir: place.dir, for_ms },
        LastingFault::DiskError { op, .. } => {
            let all = [DiskVerb::Read, DiskVerb::Write, DiskVerb::Sync, DiskVerb::Meta];
            let ops = op.map_or(all.to_vec(), |op| vec![op]);
            let error = |op| Fault::DiskError { broker, op, count: u64::MAX, for_ms, stays_ms: 0 };
            return ops.into_iter().map(error).collect();
        }
        LastingFault::DiskFull { room_bytes, .. } => Fault::DiskFull { broker, room_bytes, for_ms },
        LastingFault::DiskSlow { sync_ms } => {
            let factor = sync_ms * 1_000 / host.spec.disk.sync_us.end.max(1);
            Fault::DiskSlow { broker, factor: factor as u32, for_ms }
        }
        LastingFault::StoreStall => Fault::StoreStall { broker, for_ms },
        LastingFault::StoreError => Fault::StoreError { broker, percent: 100, takes_effect: false, for_ms },
    };
    vec![fault]
}

/// Cuts the links between the host and all healthy nodes.
fn cuts(phase: &Phase<'_>, host: &BrokerHost, cut: Direction, for_ms: u64) -> Vec<Fault> {
    let from = |other: &BrokerHost| Fault::PeerCut { broker: host.index, other: other.index, cut, for_ms };
    phase.victims.healthy.iter().map(from).collect()
}

impl ActiveFault {
    /// Records the end of the fault. The caller heals the faulty nodes, or takes them down.
    pub fn end(self, phase: &Phase<'_>) {
        phase.injector.close_periods();
        if let Some(connection) = self.dropped {
            NetCtl::current().release(connection);
        }
    }
}

impl fmt::Display for ActiveFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let faults: Vec<_> = self.faults.iter().map(|fault| format!("`{fault}`")).collect();
        let faults = if faults.is_empty() { "the fault".to_owned() } else { faults.join(", ") };
        let disk = if self.has_metadata_log { "" } else { ", not on the metadata log" };
        write!(f, "{faults}{disk} began at {:.3} s, at {}", self.began.as_secs_f64(), self.onset)
    }
}
