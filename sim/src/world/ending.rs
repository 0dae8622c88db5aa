//! Decides when a run ends. After a failure, each later phase may last until its time limit, which is many times the length of a
//! passing run. `shrink` needs only the first finding of its hundreds of runs.

use std::time::Duration;

use norn_env::sim::world;
use norn_env::sync::Mutex;
use norn_env::{clock, select};

use super::Outcome;
use crate::invariants::Invariants;
use crate::world::FaultLog;

/// The reasons to end a run before its last phase. Neither changes what happens until then.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ending {
    /// A virtual time, at which the checkers do not run.
    pub until: Option<Duration>,
    /// A broken invariant or rule ends the run at once, and any other finding at the end of its phase.
    pub at_first_finding: bool,
}

impl Ending {
    /// Runs the phases, until they end or the time or an invariant ends them.
    pub(super) async fn run(
        self,
        phases: impl Future<Output = Outcome>,
        invariants: &Invariants,
        fault_log: &Mutex<FaultLog>,
    ) -> Outcome {
        let in_time = async {
            let Some(until) = self.until else { return phases.await };
            let cut = clock::now() + until.saturating_sub(world().elapsed());
            let mut phases = std::pin::pin!(phases);
            match clock::timeout_at(cut, &mut phases).await {
                Ok(outcome) => outcome,
                Err(_) => Outcome { waits: crate::run::waits::lines().await, ..Outcome::default() },
            }
        };
        select! {
            outcome = in_time => outcome,
            () = invariants.broken(), if self.at_first_finding => {
                Outcome { fault_log: fault_log.lock().clone(), ..Outcome::default() }
            }
        }
    }
}
