//! `keeps-up`: background work runs when it is due. While no fault affects a job's dependencies, its due work waits no longer
//! than a bound.
//!
//! A frozen job cannot report itself. The `scan` therefore uses due times that the jobs announced in advance
//! ([`norn_env::watched_task`]), and derives other due work from the state of `replication`, `storage` and `tiers`. The `history` measures
//! each wait, and `jobs` defines the bounds.
//!
//! The scan runs once per second. Due work may wait for 2.5 s, plus twice the allowance, plus the job's own
//! interval. An outage restarts that time.
//!
//! # Not covered
//!
//! - Worlds with idle partitions, and most jobs of a partition that had a flipped bit.
//! - Slow bulk work, which only has to advance, and a short stall that begins with a fault.
//! - A wrong deadline of a lock or a producer. Only their timers must run.
//! - A checkpoint or a repair that never begins.
//! - Retention of a segment that still receives records.
//! - Retention and cleaning by broker defaults, cleaning with a minimum lag, and throttled replicas outside
//!   the ISR.

mod history;
mod jobs;
mod replication;
mod scan;
mod storage;
mod tiers;

use std::collections::BTreeSet;
use std::time::Duration;

use norn_env::clock;
use norn_env::sim::world;
use norn_env::task::Tasks;
use norn_protocol::types::PartitionId;

use self::history::{Stall, StallHistory};
use self::jobs::Policy;
use self::scan::Scanner;
use crate::report::Finding;
use crate::tape::Tape;
use crate::world::{BrokerHost, Cluster, FaultLog, Scope};

const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Applies the rule until `tasks` is dropped.
pub fn watch(tape: &Tape, cluster: &Cluster, tasks: &mut Tasks<()>) {
    // Each sample reads all replicas, which would dominate the cost of such a world.
    if tape.clients.idle_partitions > 0 {
        return;
    }
    let scanner = Scanner::new(cluster.hosts.clone());
    tasks.spawn("watcher of background work", run(scanner, tape.clone(), cluster.clone()));
}

async fn run(mut scanner: Scanner, tape: Tape, Cluster { hosts, fault_log }: Cluster) {
    let mut history = StallHistory::default();
    let mut reported = BTreeSet::new();
    loop {
        clock::sleep(LOOK_INTERVAL).await;
        let mut log = fault_log.lock();
        history.record(scanner.look(&log), world().elapsed());

        for stall in history.take_stalls(log.disruptions.known_until()) {
            let work = stall.lag.work;
            if reported.contains(work.job) {
                continue;
            }
            let policy = Policy::new(&work, &tape, &hosts);
            if stall.exceeds(policy.bound, |span| policy.tolerated_delay(&work, &log, span)) {
                let detail = describe(&stall, policy.bound, &hosts, &log);
                tracing::warn!(target: "norn_sim::invariant", "keeps-up: {detail}");
                log.findings.push(Finding::new("keeps-up", detail));
                reported.insert(work.job);
            }
        }
    }
}

fn describe(stall: &Stall, bound: Duration, hosts: &[BrokerHost], log: &FaultLog) -> String {
    let Stall { lag, since, until } = stall;
    let mut place = hosts[lag.work.host].name();
    if let Some(PartitionId { topic: id, index }) = lag.work.partition {
        let topic = log.newest.image().topic(id).map_or(id.to_string(), |topic| topic.name.to_string());
        place = format!("{place}, partition {topic}-{index}");
    }

    let position = match lag.wanted {
        Some(wanted) => format!(", position: {}, wanted: {wanted}", lag.position),
        None => String::new(),
    };
    let job = lag.work.job;
    let disruption = log.disruptions.nearest(&Scope::Anything, *until);
    format!(
        "{job}: this background work was overdue on {place}, from {since:.1?} to {until:.1?} (bound: \
         {bound:.1?}{position}, last disruption: {disruption})"
    )
}
