//! One simulated world: the state that its subsystems share, and its installation in a madsim runtime.

use std::cell::RefCell;
use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use madsim::plugin::{self, Simulator};
use madsim::rand::{GlobalRng, RngCore};
use madsim::runtime::Runtime;
use madsim::task::NodeId;
use madsim::time::TimeHandle;

use super::clock::Clocks;
use super::disk::DiskSim;
use super::files::Files;
use super::net::{Net, NetConfig};
use super::node::{self, Names};
use super::objects::Stores;
use super::probes::Probes;
use super::provided::Provided;
use super::random::RandomStreams;
use super::timers::Timers;
use super::trace::Trace;
use crate::wait_report::Registry;

thread_local! {
    /// The world that this thread has installed last. Nearly every event needs it, and madsim's table of simulators is slow to search.
    static INSTALLED: RefCell<Weak<World>> = const { RefCell::new(Weak::new()) };
}

/// The options of a world.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The initial configuration of the network, which [`super::NetCtl`] can change.
    pub net: NetConfig,
    /// Whether `buggify!` may be true.
    pub buggify: bool,
    /// Records these events of the trace for [`super::trace::captured`].
    pub capture: Range<u64>,
    /// Records messages and the use of disks, for [`super::trace::Trace::take_recorded`].
    pub record: bool,
}

/// The shared state of one world. Tasks keep an `Arc` of it, so that values which are dropped after the end of the
/// runtime still find it.
pub struct World {
    time: TimeHandle,
    streams: RandomStreams,
    trace: Arc<Trace>,
    pub(crate) names: Names,
    /// The number of tasks so far.
    pub(crate) spawned: AtomicU64,
    pub(crate) timers: Timers,
    pub(crate) waits: Arc<Registry>,
    pub(crate) probes: Probes,
    pub(crate) provided: Provided,
    pub(crate) clocks: Clocks,
    pub(crate) net: Net,
    pub(crate) files: Files,
    pub(crate) stores: Stores,
}

impl World {
    fn new(seed: u64, time: TimeHandle, options: &Options) -> Self {
        let trace = Arc::new(Trace::new(time.clone()));
        let streams = RandomStreams::new(seed, trace.clone());
        Self {
            names: Names::default(),
            spawned: AtomicU64::new(0),
            timers: Timers::new(time.clone(), trace.clone()),
            waits: Arc::default(),
            provided: Provided::default(),
            probes: Probes::new(options.buggify, seed, streams.stream("buggify")),
            clocks: Clocks::default(),
            files: Files::default(),
            stores: Stores::default(),
            net: Net::new(options.net.clone(), streams.stream("network"), time.clone(), trace.clone()),
            time,
            streams,
            trace,
        }
    }

    /// Virtual time since the start.
    pub fn elapsed(&self) -> Duration {
        self.time.elapsed()
    }

    /// The virtual clock.
    pub fn time(&self) -> &TimeHandle {
        &self.time
    }

    /// The name of a node, or its number if it has none.
    pub fn node_name(&self, node: u64) -> String {
        self.names.name(node)
    }

    /// The random streams.
    pub fn streams(&self) -> &RandomStreams {
        &self.streams
    }

    /// The trace hash.
    pub fn trace(&self) -> &Arc<Trace> {
        &self.trace
    }
}

/// Norn's only madsim simulator.
///
/// madsim calls its simulators in the order of a hash map keyed by `TypeId`, which differs between builds. With a
/// second simulator that order would reach the trace. madsim's own two have nothing to reset, since no node uses them.
struct WorldSim {
    /// Set after construction, because madsim does not pass the seed to a simulator.
    world: OnceLock<Arc<World>>,
    disks: Arc<DiskSim>,
}

impl Simulator for WorldSim {
    fn new(_: &GlobalRng, _: &TimeHandle, _: &madsim::Config) -> Self {
        Self { world: OnceLock::new(), disks: Arc::new(DiskSim::new()) }
    }

    fn create_node(&self, id: NodeId) {
        if let Some(world) = self.world.get() {
            world.net.add_host(node::key(id));
        }
    }

    /// Called when a node is killed.
    fn reset_node(&self, id: NodeId) {
        let Some(world) = self.world.get() else { return };
        world.net.process_killed(node::key(id));
        self.disks.process_killed(node::key(id));
    }
}

/// The disks of the current world. Must not be called from callbacks of madsim (see [`super`]).
pub(super) fn disks() -> Arc<DiskSim> {
    plugin::simulator::<WorldSim>().disks.clone()
}

/// Installs a new world in `rt`. Call it once, before nodes are created, on the thread that runs the world.
///
/// Kill a node before restarting it: madsim's `restart` alone does not inform the simulators.
pub fn install(rt: &Runtime, seed: u64, options: Options) {
    super::interpose::keep();
    rt.add_simulator::<WorldSim>();
    rt.block_on(async move {
        let world = Arc::new(World::new(seed, TimeHandle::current(), &options));
        let set = plugin::simulator::<WorldSim>().world.set(world.clone());
        assert!(set.is_ok(), "the new holder is empty");
        INSTALLED.set(Arc::downgrade(&world));
        super::trace::capture(options.capture);
        if options.record {
            world.trace.start_recording();
        }
        world.timers.start(&world);
        world.net.start(&world);
    });
}

/// The current world.
///
/// Panics unless this thread has a runtime that [`install`] prepared.
pub fn world() -> Arc<World> {
    INSTALLED.with_borrow(Weak::upgrade).expect("norn_env::sim::install prepares the runtime")
}

/// The current world; `None` outside of a simulation, as in a plain unit test of a simulation build.
pub fn try_world() -> Option<Arc<World>> {
    TimeHandle::try_current().map(|_| world())
}

/// Makes the simulation diverge from here on, with new random streams and a different task order.
pub fn reseed(salt: u64) {
    world().streams().reseed(salt);
    // madsim's generator cannot be reseeded. Advancing it changes all later draws.
    let mut schedule = madsim::rand::thread_rng();
    for _ in 0..=salt % 1024 {
        schedule.next_u64();
    }
}
