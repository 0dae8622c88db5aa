//! Rules that hold for every feature. A new timer, job, gauge or file of the broker needs no check of its
//! own.
//!
//! Several rules compare a wait with an *allowance*: the world's latency limit, plus the delay that faults
//! explain for whatever the work depends on. A run reports only the first finding for each site or job. Add an
//! exception to a rule only once you know why the behaviour is correct.
//!
//! # Not covered
//!
//! - The rules do not watch a mirror's source, clones, or the extra clusters of the tiered storage checks.
//!   Only the checks in `invariants::stored` also watch a mirror's source.

mod defaults;
pub mod gauges;
mod lag;
mod masked_stall;
mod positions;
mod settings;
mod shown;
pub mod waste;

use norn_env::task::Tasks;

use crate::tape::Tape;
use crate::world::Cluster;

/// Applies the rules to a cluster until `tasks` is dropped. Their findings go to its fault log.
pub fn watch(tape: &Tape, cluster: &Cluster, tasks: &mut Tasks<()>) {
    masked_stall::watch(tape, cluster, tasks);
    crate::faults::operator::requests::watch(tape, &cluster.hosts);
    shown::watch(tape, cluster, tasks);
    lag::watch(tape, cluster, tasks);
    waste::watch(cluster, tasks);
    positions::watch(tape, cluster, tasks);
    tasks.spawn("check of defaults", defaults::check(tape.seed, cluster.clone()));
    let tallies = gauges::Tallies::watch(&cluster.hosts);
    tasks.spawn("sampler of metrics", gauges::sample(tape.seed, tallies, cluster.clone()));
}
