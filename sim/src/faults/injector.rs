//! Injects the faults of a tape at their scheduled times, and ends them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use norn_env::sync::Mutex;
use norn_env::task::Tasks;
use norn_env::{clock, sim};
use tokio::sync::watch;

use super::Fault;
use super::active::{ActiveFaults, Target};
use crate::tape::Timed;
use crate::world::security::Secured;
use crate::world::{BrokerHost, Clients, FaultLog, FaultPeriod, Newest, Presence};

/// Injects faults. Clones share the fault log.
#[derive(Clone)]
pub struct FaultInjector {
    pub(super) brokers: Arc<Vec<BrokerHost>>,
    pub(super) clients: Clients,
    /// The nodes that mirror this cluster. Link faults treat them as the clients.
    pub(super) mirroring: Vec<u64>,
    /// When all faults end.
    pub(super) end: Instant,
    pub(super) fault_log: Arc<Mutex<FaultLog>>,
    pub(super) security: Secured,
    /// The only data directory that fails or fills up. `None` stands for all.
    pub(super) only_dir: Option<usize>,
    active: Arc<Mutex<ActiveFaults>>,
    /// Ends this injector's faults early, when its sender is dropped.
    pub(super) release: Option<watch::Receiver<()>>,
}

impl FaultInjector {
    /// Creates an injector whose faults end at `end`, and are recorded in `fault_log`.
    pub fn new(
        brokers: Arc<Vec<BrokerHost>>,
        clients: Clients,
        end: Instant,
        fault_log: Arc<Mutex<FaultLog>>,
    ) -> Self {
        Self {
            brokers,
            clients,
            mirroring: vec![],
            end,
            fault_log,
            security: Secured::current(),
            only_dir: None,
            active: Arc::default(),
            release: None,
        }
    }

    /// Makes this the injector of a source cluster, which `hosts` mirror.
    pub fn mirrored_by(self, hosts: &[BrokerHost]) -> Self {
        Self {
            mirroring: hosts.iter().filter(|host| host.spec.is_broker()).map(|host| host.key).collect(),
            ..self
        }
    }

    /// An injector with the same record, whose faults end at another time.
    pub fn ending_at(&self, end: Instant) -> Self {
        Self { end, ..self.clone() }
    }

    /// Returns an injector whose `disk-error` and `disk-full` faults affect only this data directory.
    pub fn confined_to(&self, only_dir: Option<usize>) -> Self {
        Self { only_dir, ..self.clone() }
    }

    /// Returns an injector whose faults also end when the sender of `release` is dropped.
    pub(super) fn released_by(&self, release: watch::Receiver<()>) -> Self {
        Self { release: Some(release), ..self.clone() }
    }

    pub(super) fn newest(&self) -> Newest {
        self.log(|log| log.newest.clone())
    }

    /// Records that the active faults end now, and not when they were planned to.
    pub fn close_periods(&self) {
        let now = sim::world().elapsed();
        let log = &mut *self.fault_log.lock();
        for (index, period) in log.periods.iter_mut().enumerate() {
            period.span = *period.span.start()..=now.min(*period.span.end());
            log.disruptions.set_applying(index, false);
        }
    }

    /// Injects `faults`, except for operator actions. Their times count from now. Returns when the last fault has ended.
    pub async fn run(&self, faults: Vec<Timed>) {
        let start = clock::now();
        let mut running = Tasks::new();
        for Timed { at_ms, role, fault } in faults.into_iter().filter(|fault| !fault.fault.kind().is_change())
        {
            clock::sleep_until(start + Duration::from_millis(at_ms)).await;
            let injector = self.clone();
            let fault = self.cast(fault, role.as_ref());
            running.spawn(format!("fault {}", fault.kind()), async move {
                match fault {
                    Fault::SecureCluster => injector.secure_cluster().await,
                    Fault::Hold { .. } => injector.hold(&fault).await,
                    fault => injector.inject(fault).await,
                }
            });
        }
        // Tasks are joined only at the end. A join wakes this task, so joining earlier would make the schedule depend on later
        // faults.
        clock::sleep_until(self.end).await;
        while running.join_next().await.is_some() {}
    }

    /// Ends all faults, also permanent ones, and disables `buggify!`. After the faults, the groups must read the
    /// remaining records in bounded time, which `buggify!` could prevent by delaying each record.
    pub fn heal(&self) {
        sim::probes::stop_buggify();
        sim::NetCtl::current().heal_all();
        for broker in self.brokers.iter() {
            broker.heal();
        }
        self.clients.heal();
        crate::world::tier::store().heal();
        self.log(|log| log.healed = sim::world().elapsed());
    }

    /// Returns a copy of the fault log so far.
    pub fn fault_log(&self) -> FaultLog {
        self.log(|log| log.clone())
    }

    pub(super) fn log<T>(&self, f: impl FnOnce(&mut FaultLog) -> T) -> T {
        f(&mut self.fault_log.lock())
    }

    /// Returns whether all members are serving, and none is disrupted.
    pub(super) fn is_quiet(&self) -> bool {
        let mut members = self.brokers.iter().filter(|host| host.is_member());
        members.all(|host| host.monitor().is_some()) && self.log(|log| log.disruptions.is_quiet())
    }

    /// Returns whether the cluster's membership changes allow this host to lose its metadata log. A node that is being removed
    /// would rejoin.
    pub(super) fn may_forget_votes(&self, host: &BrokerHost) -> bool {
        host.presence() == Presence::Member && !self.log(|log| log.needs_all_voters)
    }

    /// Logs `fault` and records that it was applied.
    pub(super) fn note(&self, fault: &Fault) {
        self.announce(fault);
        self.count(fault);
    }

    /// Logs the start of `fault`.
    pub(super) fn announce(&self, fault: &Fault) {
        if self.mirroring.is_empty() {
            tracing::info!(target: "norn_sim::fault", "{fault}")
        } else {
            tracing::info!(target: "norn_sim::fault", "{}", fault.at_source())
        }
    }

    /// Records that `fault` had an effect.
    pub(super) fn count(&self, fault: &Fault) {
        self.log(|log| log.note_applied(fault));
    }

    /// Records that a broker may have lost unsynced bytes since `began`.
    pub(super) fn note_loss(&self, broker: usize, began: Duration) {
        let span = began..=sim::world().elapsed();
        self.log(|log| log.losses.push((broker, span)));
    }

    /// Returns the instant `ms` from now, or the end of all faults if that is earlier.
    pub(super) fn after_ms(&self, ms: u64) -> Instant {
        (clock::now() + Duration::from_millis(ms)).min(self.end)
    }

    /// Waits, at most until the release or the end of all faults.
    pub(super) async fn wait_ms(&self, ms: u64) {
        match self.release.clone() {
            Some(mut release) => drop(clock::timeout_at(self.after_ms(ms), release.changed()).await),
            None => clock::sleep_until(self.after_ms(ms)).await,
        }
    }

    /// Keeps a fault active on `targets` for a duration. `set` receives each change of a target's effective strength;
    /// `None` ends it.
    pub(super) async fn keep_active(
        &self,
        targets: &[Target],
        strength: u32,
        for_ms: u64,
        set: impl Fn(Target, Option<u32>),
    ) {
        let active = || self.active.lock();
        for target in targets {
            let holds = active().begin(*target, strength);
            set(*target, holds);
        }
        self.wait_ms(for_ms).await;
        for target in targets {
            let holds = active().end(*target, strength);
            set(*target, holds);
        }
    }

    /// Applies a fault, and records when it was active.
    pub async fn inject(&self, fault: Fault) {
        let Some(fault) = self.aim(fault).await else { return };
        // Faults of a host that is not a member are skipped, because they would only relax the checks. Faults of peer links still
        // apply, because the host may join while a link is slow or cut.
        let is_absent = fault.broker().is_some_and(|broker| !self.brokers[broker].is_member());
        if is_absent && !fault.kind().is_of_peers() {
            return;
        }

        self.during(&fault, self.apply(&fault)).await;
    }

    /// Records that `fault` is active while `applying` runs.
    pub(super) async fn during(&self, fault: &Fault, applying: impl Future<Output = ()>) {
        let began = sim::world().elapsed();
        let lasts = Duration::from_millis(fault.lasts_ms());
        let ends = began + lasts.min(self.end.saturating_duration_since(clock::now()));
        let index = self.log(|log| {
            log.periods.push(FaultPeriod { fault: fault.clone(), span: began..=ends });
            log.periods.len() - 1
        });

        // A stall ends on its own, after the call, unless it awaits a release.
        let is_stall = fault.kind().is_disk_stall() && self.release.is_none();
        self.log(|log| log.disruptions.set_applying(index, true));
        applying.await;
        self.log(|log| log.disruptions.set_applying(index, false));
        let ended = if is_stall { ends } else { sim::world().elapsed() };
        self.log(|log| log.periods[index].span = began..=ended);
    }

    async fn apply(&self, fault: &Fault) {
        match *fault {
            _ if fault.lasts_no_time() => {}
            Fault::Kill { broker, down_ms } => self.kill(fault, broker, down_ms).await,
            Fault::Restart { broker } => self.kill(fault, broker, 0).await,
            Fault::Pause { broker, for_ms } => self.pause(fault, broker, for_ms).await,
            Fault::GracefulStop { broker, down_ms } => self.graceful_stop(fault, broker, down_ms).await,
            Fault::Reconfigure { .. } => self.reconfigure(fault).await,
            Fault::PowerLoss { broker, down_ms } => self.power_loss(fault, broker, down_ms).await,
            Fault::AddressChange { broker, for_ms } => self.address_change(fault, broker, for_ms).await,
            Fault::ClientCrash { client, down_ms } => self.client_crash(fault, client, down_ms).await,
            Fault::ClientPause { client, for_ms } => self.client_pause(fault, client, for_ms).await,
            Fault::ClockJump { broker, by_ms } => self.clock_jump(fault, broker, by_ms),
            Fault::ClockDrift { broker, ppm } => self.clock_drift(fault, broker, ppm),
            Fault::DiskSlow { broker, factor, for_ms } => self.disk_slow(fault, broker, factor, for_ms).await,
            Fault::DiskStall { broker, dir, for_ms } => self.disk_stall(fault, broker, dir, for_ms),
            Fault::LogStall { broker, ref log, for_ms } => self.log_stall(fault, broker, log, for_ms),
            Fault::WriteStall { broker, dir, for_ms } => self.write_stall(fault, broker, dir, for_ms).await,
            Fault::DiskError { .. } => self.disk_error(fault).await,
            Fault::DiskFull { .. } => self.disk_full(fault).await,
            Fault::DiskReplace { .. } => self.disk_replace(fault).await,
            Fault::DiskRestore { .. } => self.disk_restore(fault).await,
            Fault::Remount { broker, down_ms } => self.remount(fault, broker, down_ms).await,
            Fault::PartialCopy { .. } => self.partial_copy(fault).await,
            Fault::BitFlip { .. } => self.bit_flip(fault),
            Fault::SegmentLoss { .. } => self.segment_loss(fault).await,
            Fault::LogCorruption { .. } => self.log_corruption(fault).await,
            Fault::FileCorruption { .. } => self.file_corruption(fault).await,
            Fault::MetadataCorruption { .. } => self.metadata_corruption(fault).await,
            Fault::BadStart { .. } => self.bad_start(fault).await,
            Fault::Copies { .. } => self.copies(fault).await,
            Fault::FailPoint { .. } => self.fail_point(fault).await,
            Fault::PeerMisresolved { .. } => self.misresolve(fault).await,
            Fault::AcceptError { broker, .. }
            | Fault::SlowResolver { broker, .. }
            | Fault::DeadAddress { broker, .. } => self.hinder_connections(fault, broker).await,
            _ if fault.kind().is_of_store() => self.store_fault(fault).await,
            _ if fault.kind().is_of_tls() => self.tls_fault(fault).await,
            _ => self.link_fault(fault).await,
        }
    }
}
