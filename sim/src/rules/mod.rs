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

use std::sync::Arc;

use norn_env::sync::Mutex;
use norn_env::task::Tasks;

use crate::tape::Tape;
use crate::world::{BrokerHost, FaultLog};

/// Applies the rules to these hosts until `tasks` is dropped. Their findings go to `fault_log`.
pub fn watch(
    tape: &Tape,
    hosts: &Arc<Vec<BrokerHost>>,
    fault_log: &Arc<Mutex<FaultLog>>,
    tasks: &mut Tasks<()>,
) {
    masked_stall::watch(tape, hosts, fault_log, tasks);
    crate::faults::operator::requests::watch(tape, hosts);
    shown::watch(tape, hosts, fault_log, tasks);
    lag::watch(tape, hosts, fault_log, tasks);
    waste::watch(hosts, fault_log, tasks);
    positions::watch(tape, hosts, fault_log, tasks);
    tasks.spawn("check of defaults", defaults::check(tape.seed, hosts.clone(), fault_log.clone()));
    let tallies = gauges::Tallies::watch(hosts);
    tasks.spawn("sampler of metrics", gauges::sample(tape.seed, tallies, hosts.clone(), fault_log.clone()));
}
