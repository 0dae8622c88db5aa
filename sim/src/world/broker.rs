//! A broker's host. It outlives the broker's processes, and restarts a process that has ended on its own, like a
//! service manager.

pub(super) mod presence;
mod process;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use madsim::runtime::Handle;
use madsim::task::NodeId;
use norn_broker::Monitor;
use norn_env::clock;
use norn_env::sim::{ClockCtl, DiskCtl, NetCtl, node, world};
use norn_env::sync::Mutex;
use norn_env::task::{self, ShutdownTrigger};
use tokio::sync::watch;

use self::presence::Presence;
use crate::tape::BrokerNode;

/// The delay before a restart.
const RESTART_AFTER: Duration = Duration::from_secs(1);

/// The state of the process on a host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Process {
    Running,
    /// The process ended on its own.
    Exited,
    /// The process was killed, or the host lost power.
    #[default]
    Dead,
}

/// The end of a process that was not killed.
#[derive(Clone, Debug)]
pub struct Exit {
    pub broker: usize,
    pub incarnation: u64,
    /// Whether the process had completed its startup.
    pub served: bool,
    pub at: Duration,
    /// The process's error; `None` after a clean shutdown.
    pub error: Option<String>,
    /// The code of that error if a fault can explain it, or else empty.
    pub code: &'static str,
    /// The file that the error concerns.
    pub file: Option<String>,
    /// Whether a request to stop or an injected fault explains the end.
    pub explained: bool,
}

#[derive(Default)]
struct State {
    presence: Presence,
    joined_at: Duration,
    removed_at: Option<Duration>,
    /// The configuration of the next process, by Kafka's names.
    settings: BTreeMap<String, String>,
    /// The configurations of earlier processes, where they differ.
    former_settings: Vec<BTreeMap<String, String>>,
    process: Process,
    /// The number of the current process, from 1.
    incarnation: u64,
    trigger: Option<ShutdownTrigger>,
    /// Access to the process's state, once it has started completely.
    monitor: Option<Monitor>,
    told_to_stop: bool,
    /// When processes had started completely.
    starts: Vec<Duration>,
    /// The number of active disk faults.
    failing: usize,
    /// Whether a disk fault occurred during the life of the process. Its offline logs remain so until a restart, even
    /// after the fault.
    disk_failed: bool,
    /// The number of faults that fill the disk now.
    full: usize,
    /// Whether the disk was full during the life of the process, which may have ended it.
    met_full_disk: bool,
    /// The number of faults that prevent a restart.
    stop_requests: usize,
    /// Whether a fault has switched the power off.
    power_lost: bool,
    exits: Vec<Exit>,
    /// When processes ended, for any reason, and when the next ones began.
    restarts: Vec<Duration>,
}

/// A host with its broker. Clones refer to the same host.
#[derive(Clone)]
pub struct BrokerHost {
    /// This host's position among the hosts of the world.
    pub index: usize,
    pub id: NodeId,
    /// The node's number in `norn_env::sim`.
    pub key: u64,
    pub spec: Arc<BrokerNode>,
    state: Arc<Mutex<State>>,
    changed: Arc<watch::Sender<()>>,
}

/// The broker rejects the tape's configuration.
#[derive(Debug, thiserror::Error)]
#[error("the broker's settings are invalid: {0}")]
pub struct ConfigRejected(String);

/// Whether a broker accepts these settings, or why not.
#[cfg(test)]
pub(super) fn is_accepted(settings: &BTreeMap<String, String>) -> Result<(), String> {
    process::config(settings).map(drop).map_err(|rejected| rejected.to_string())
}

impl BrokerHost {
    /// Creates the host and starts its broker, unless that has yet to join.
    pub fn build(index: usize, spec: BrokerNode) -> Result<Self, ConfigRejected> {
        process::config(&spec.config)?;
        let spec = Arc::new(spec);
        let mut state = State { settings: spec.config.clone(), ..State::default() };
        if !spec.is_newcomer() {
            state.presence = Presence::Member;
            state.process = Process::Running;
            state.incarnation = 1;
        }

        let state = Arc::new(Mutex::new(state));
        let changed = Arc::new(watch::Sender::new(()));
        let process = {
            let state = state.clone();
            let changed = changed.clone();
            let is_source = spec.is_source();
            move || {
                task::supervised("process", process::run(index, is_source, state.clone(), changed.clone()))
            }
        };
        let (name, ip) = presence::name_and_ip(index, &spec);
        let built = Handle::current().create_node().name(&name).init(process).build();
        let key = node::key(built.id());
        node::register(built.id(), &name, IpAddr::V4(ip));

        let clocks = ClockCtl::current();
        clocks.set_offset(key, spec.clock_offset_ms);
        clocks.set_drift(key, spec.clock_drift_ppm);
        let disks = DiskCtl::current();
        disks.set_latency(key, spec.disk.latency(1));
        disks.set_cold_reads(key, spec.disk.cold_reads);
        if let Some(limits) = spec.disk.throughput {
            disks.set_throughput(key, limits);
        }
        Ok(Self { index, id: built.id(), key, spec, state, changed })
    }

    fn with<T>(&self, f: impl FnOnce(&mut State) -> T) -> T {
        f(&mut self.state.lock())
    }

    /// Whether a process is running.
    pub fn is_running(&self) -> bool {
        self.with(|state| state.process == Process::Running)
    }

    pub fn is_stopping(&self) -> bool {
        self.with(|state| state.told_to_stop)
    }

    /// Access to the running process's state, after its start.
    pub fn monitor(&self) -> Option<Monitor> {
        self.with(|state| if state.process == Process::Running { state.monitor.clone() } else { None })
    }

    /// Whether a process is running, and has started completely.
    pub fn serves(&self) -> bool {
        self.is_running() && self.served()
    }

    pub fn is_controller(&self) -> bool {
        self.monitor().is_some_and(|monitor| monitor.is_controller())
    }

    /// The number of the current process, from 1.
    pub fn incarnation(&self) -> u64 {
        self.with(|state| state.incarnation)
    }

    /// Kills the process, if there is one.
    pub fn kill(&self) {
        self.with(|state| {
            if state.process == Process::Running {
                state.restarts.push(world().elapsed());
            }
            state.process = Process::Dead;
        });
        Handle::current().kill(self.id);
        self.changed.send_replace(());
    }

    /// Starts a process, unless one is running or the host is to have none.
    pub fn start(&self) {
        let start = self.with(|state| {
            let start = state.process != Process::Running && state.presence.has_process();
            if start {
                state.process = Process::Running;
                state.incarnation += 1;
                state.restarts.push(world().elapsed());
                state.told_to_stop = false;
                // A directory that finds no space at the start stays offline until the next one.
                state.disk_failed = state.failing > 0 || state.full > 0;
                state.met_full_disk = state.full > 0;
                state.trigger = None;
                state.monitor = None;
            }
            start
        });
        if start {
            DiskCtl::current().forget_failed(self.key);
            // The simulated disk and network notice the end of a process only when its node is killed.
            Handle::current().kill(self.id);
            Handle::current().restart(self.id);
        }
    }

    /// Prevents restarts until `allow_start` has been called as often as this function.
    pub fn keep_stopped(&self) {
        self.with(|state| state.stop_requests += 1);
    }

    /// Kills the process, and prevents restarts like `keep_stopped`.
    pub fn take_down(&self) {
        self.keep_stopped();
        self.kill();
    }

    /// Reverts one call of `keep_stopped`. The last one starts a process.
    pub fn allow_start(&self) {
        let free = self.with(|state| {
            state.stop_requests = state.stop_requests.saturating_sub(1);
            state.stop_requests == 0
        });
        if free {
            self.start();
        }
    }

    /// Switches the power off until `regain_power`, whether or not a process is running. Returns false if it was off.
    pub fn lose_power(&self) -> bool {
        let had_power = !self.with(|state| std::mem::replace(&mut state.power_lost, true));
        if had_power {
            self.keep_stopped();
            DiskCtl::current().power_fail_on_next_reset(self.key);
            NetCtl::current().host_power_off(self.key);
            self.kill();
        }
        had_power
    }

    /// Switches the power on, and starts a process unless another fault prevents it.
    pub fn regain_power(&self) {
        self.with(|state| state.power_lost = false);
        NetCtl::current().host_power_on(self.key);
        self.allow_start();
    }

    /// Requests a clean shutdown. Returns false if there is no process, or it was already requested.
    pub fn tell_to_stop(&self) -> bool {
        self.with(|state| {
            if state.process != Process::Running || state.told_to_stop {
                return false;
            }

            state.told_to_stop = true;
            if let Some(trigger) = &state.trigger {
                trigger.signal();
            }
            true
        })
    }

    /// Waits for the end of the current process. Returns whether it ended on its own; otherwise the fault that killed
    /// it restarts it.
    pub async fn ended(&self) -> bool {
        let mut changed = self.changed.subscribe();
        let incarnation = self.incarnation();
        let runs = |state: &mut State| state.incarnation == incarnation && state.process == Process::Running;
        while self.with(runs) {
            if changed.changed().await.is_err() {
                break;
            }
        }
        self.with(|state| state.incarnation == incarnation && state.process == Process::Exited)
    }

    /// Records the start of a disk fault, which explains an exit of the process.
    pub fn disk_fault_began(&self) {
        self.with(|state| {
            state.failing += 1;
            state.disk_failed = true;
        });
    }

    /// Records that the disk is full. From now on the process may exit on its own.
    pub fn disk_is_full(&self) {
        self.with(|state| {
            state.full += 1;
            state.met_full_disk = true;
        });
    }

    /// Records the end of one fault that filled the disk. The process itself reopens what it has closed for lack of space.
    pub fn disk_has_space(&self) {
        self.with(|state| state.full = state.full.saturating_sub(1));
    }

    /// Whether operations of a disk may have failed during the life of the current or last process.
    pub fn met_failing_disk(&self) -> bool {
        self.with(|state| state.disk_failed)
    }

    /// Whether the disk was full during the life of the current or last process.
    pub fn met_full_disk(&self) -> bool {
        self.with(|state| state.met_full_disk)
    }

    /// Changes the configuration of later processes.
    pub fn change_settings(&self, settings: &BTreeMap<String, String>) {
        self.with(|state| {
            state.former_settings.push(state.settings.clone());
            state.settings.extend(settings.clone());
        });
    }

    /// The largest value that a setting has had for any process.
    pub fn largest_setting(&self, name: &str, default: u64) -> u64 {
        self.fold_setting(name, default, u64::max)
    }

    /// The smallest value that a setting has had for any process.
    pub fn smallest_setting(&self, name: &str, default: u64) -> u64 {
        self.fold_setting(name, default, u64::min)
    }

    fn fold_setting(&self, name: &str, default: u64, choose: fn(u64, u64) -> u64) -> u64 {
        let value = |settings: &BTreeMap<String, String>| {
            settings.get(name).and_then(|text| text.parse().ok()).unwrap_or(default)
        };
        self.with(|state| state.former_settings.iter().map(value).fold(value(&state.settings), choose))
    }

    pub fn settings(&self) -> BTreeMap<String, String> {
        self.with(|state| state.settings.clone())
    }

    /// The settings of a process that starts now, with those of the world's security.
    pub fn secured_settings(&self) -> BTreeMap<String, String> {
        let mut settings = self.settings();
        super::Secured::current().add_settings(self.index, &mut settings);
        settings
    }

    /// The configuration of a process that starts now.
    pub fn config(&self) -> norn_config::Config {
        process::config(&self.secured_settings()).expect("the broker has already started with these settings")
    }

    /// A setting of the next process.
    pub fn setting(&self, name: &str) -> Option<String> {
        self.with(|state| state.settings.get(name).cloned())
    }

    /// A setting of the next process that is a time in milliseconds.
    pub fn duration(&self, name: &str, default_ms: u64) -> Duration {
        Duration::from_millis(self.setting(name).and_then(|ms| ms.parse().ok()).unwrap_or(default_ms))
    }

    /// After how long this broker, as the controller, fences one that sends nothing.
    pub fn silence_timeout(&self) -> Duration {
        self.duration("broker.session.timeout.ms", Self::SILENCE_MS)
    }

    /// The silence timeout of a broker whose session timeout is not set.
    pub const SILENCE_MS: u64 = 2_000;

    /// The data directories, in configured order.
    pub fn data_dirs(&self) -> Vec<String> {
        let dirs = self.spec.config.get("log.dirs");
        dirs.map(|dirs| dirs.split(',').map(str::to_owned).collect()).unwrap_or_default()
    }

    /// How long a disk that has hung or was slow still counts as slow.
    pub fn slow_for(&self) -> Duration {
        2 * self.stall_timeout()
    }

    /// `log.dir.stall.timeout.ms`.
    pub fn stall_timeout(&self) -> Duration {
        self.duration("log.dir.stall.timeout.ms", 10_000)
    }

    /// Records the end of a disk fault.
    pub fn disk_fault_ended(&self) {
        self.with(|state| state.failing = state.failing.saturating_sub(1));
    }

    /// Restarts a process that has had a disk fault, like an operator, since some of its logs may be offline. Does
    /// nothing if another fault keeps the broker stopped and will restart it.
    pub fn replace_after_disk_fault(&self) {
        if self.with(|state| state.stop_requests == 0 && state.disk_failed) {
            self.replace();
        }
    }

    fn replace(&self) {
        self.kill();
        self.start();
    }

    /// Ends all faults of the host.
    pub fn heal(&self) {
        let disks = DiskCtl::current();
        disks.clear_failures(self.key);
        disks.clear_stalls(self.key);
        disks.clear_capacity(self.key);
        disks.set_latency(self.key, self.spec.disk.latency(1));
        NetCtl::current().host_power_on(self.key);
        Handle::current().resume(self.id);
        self.with(|state| {
            state.stop_requests = 0;
            state.power_lost = false;
            state.full = 0;
        });
        if self.with(|state| std::mem::take(&mut state.failing) > 0 || state.disk_failed) {
            self.replace();
        }
        self.allow_start();
    }

    /// Whether the current or last process has started completely.
    pub fn served(&self) -> bool {
        self.with(|state| state.monitor.is_some())
    }

    /// The processes that have ended on their own.
    pub fn exits(&self) -> Vec<Exit> {
        self.with(|state| state.exits.clone())
    }

    /// When processes have ended, for any reason, and when the next ones have begun.
    pub fn restarts(&self) -> Vec<Duration> {
        self.with(|state| state.restarts.clone())
    }

    /// Returns when the next process after `at` completed its startup, or else when the node was removed. `Duration::MAX` if
    /// neither happened.
    pub fn served_since(&self, at: Duration) -> Duration {
        let start = self.with(|state| state.starts.iter().copied().find(|start| *start >= at));
        start.or(self.with(|state| state.removed_at)).map_or(Duration::MAX, |since| since.max(at))
    }

    /// Restarts each process that ends on its own. Never returns.
    pub async fn manage(self) {
        let mut changed = self.changed.subscribe();
        while changed.changed().await.is_ok() {
            let exited = self.with(|state| (state.process == Process::Exited).then_some(state.incarnation));
            let Some(ended) = exited else { continue };
            // Killing the node releases the resources of the process.
            Handle::current().kill(self.id);
            clock::sleep(RESTART_AFTER).await;
            let still = |state: &mut State| {
                state.process == Process::Exited && state.incarnation == ended && state.stop_requests == 0
            };
            if self.with(still) {
                self.start();
            }
        }
    }
}
