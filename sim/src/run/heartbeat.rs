//! A task in the world that wakes twice in each virtual second. It does all that the runner has to do at such times, since each
//! further task would change the schedule of a seed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use norn_env::{clock, sim, sync::Mutex};

use super::watchdog::Pulse;
use super::{errors, logs};
use crate::faults::injector::FaultLog;
use crate::tape::Tape;

/// The virtual time between two heartbeats.
const BEAT: Duration = Duration::from_millis(500);

/// The shared form of [`crate::report::Report::moments`]: when each probe was first hit during chaos.
pub type Moments = Arc<Mutex<BTreeMap<String, u64>>>;

/// Feeds the watchdog, reseeds the world at the times in its tape, checks new error lines, and records when probes are hit. Runs
/// until the task is dropped.
pub async fn run(tape: Tape, pulse: Pulse, moments: Moments, fault_log: Arc<Mutex<FaultLog>>) {
    let chaos_ms = tape.world.phases.chaos();
    let mut reseeds = tape.reseeds;
    let mut checked = 0;
    loop {
        pulse.beat();
        let now_ms = sim::world().elapsed().as_millis() as u64;
        for due in reseeds.extract_if(.., |reseed| reseed.at_ms <= now_ms) {
            sim::reseed(due.salt);
        }

        let before = chaos_ms.contains(&now_ms).then(sim::probes);
        clock::sleep(BEAT).await;
        let lines = logs::errors(checked);
        checked += lines.len();
        let found = errors::check(&lines, &fault_log.lock());
        for finding in &found {
            sim::probes::observe(finding);
        }

        let Some(before) = before else { continue };
        let mut moments = moments.lock();
        for (probe, hits) in sim::probes() {
            if before.get(probe) != Some(&hits) && !moments.contains_key(probe) {
                moments.insert(probe.to_owned(), now_ms);
            }
        }
    }
}
