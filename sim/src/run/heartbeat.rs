//! A task in the world that wakes twice in each virtual second. It does all that the runner has to do at such times, since each
//! further task would change the schedule of a seed.

use std::sync::Arc;
use std::time::Duration;

use norn_env::{clock, sim, sync::Mutex};

use super::watchdog::Pulse;
use super::{errors, logs};
use crate::tape::Reseed;
use crate::world::FaultLog;

/// The virtual time between two heartbeats.
const BEAT: Duration = Duration::from_millis(500);

/// Feeds the watchdog, reseeds the world at the given times, and checks new error lines. Runs until the task is dropped.
pub async fn run(mut reseeds: Vec<Reseed>, pulse: Pulse, fault_log: Arc<Mutex<FaultLog>>) {
    let mut checked = 0;
    loop {
        pulse.beat();
        let now_ms = sim::world().elapsed().as_millis() as u64;
        for due in reseeds.extract_if(.., |reseed| reseed.at_ms <= now_ms) {
            sim::reseed(due.salt);
        }

        clock::sleep(BEAT).await;
        let lines = logs::errors(checked);
        checked += lines.len();
        let found = errors::check(&lines, &fault_log.lock());
        for finding in &found {
            sim::probes::observe(finding);
        }
    }
}
