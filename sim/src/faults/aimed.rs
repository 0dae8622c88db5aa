//! Faults that are triggered by a probe. Two steps of a snapshot or a truncation are microseconds apart, so a fault at a random
//! time hardly ever falls between them.

use std::time::Duration;

use norn_env::clock;
use norn_env::sim::probes;
use serde::{Deserialize, Serialize};

use super::injector::FaultInjector;
use super::{DiskVerb, Fault};

/// The fault that is injected into a broker when it hits a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProbeFault {
    Kill,
    PowerLoss,
    Pause,
    DiskStall,
    DiskFull,
    /// The next fsync, or the next change to a directory, fails.
    SyncError,
    MetaError,
}

impl FaultInjector {
    /// The fault to apply now. For [`Fault::AtProbe`] it waits for the probe, and returns `None` if no broker reaches it in time.
    pub(super) async fn aim(&self, fault: Fault) -> Option<Fault> {
        if matches!(fault, Fault::AtUnsynced { .. }) {
            return self.aim_at_unsynced(&fault).await;
        }

        let Fault::AtProbe { ref probe, within_ms, after_us, strike, for_ms } = fault else {
            return Some(self.aim_at_uneven(fault).await);
        };
        let after = Duration::from_micros(after_us);
        let deadline = (clock::now() + Duration::from_millis(within_ms)).min(self.end - after);
        let node = clock::timeout_at(deadline, probes::next_hit(probe)).await.ok()?;
        let broker = self.brokers.iter().position(|host| host.key == node)?;
        clock::sleep(after).await;
        self.note(&fault);

        let error = |op| Fault::DiskError { broker, op, count: 1, for_ms, stays_ms: 0 };
        Some(match strike {
            ProbeFault::Kill => Fault::Kill { broker, down_ms: for_ms },
            ProbeFault::PowerLoss => Fault::PowerLoss { broker, down_ms: for_ms },
            ProbeFault::Pause => Fault::Pause { broker, for_ms },
            ProbeFault::DiskStall => Fault::DiskStall { broker, dir: None, for_ms },
            ProbeFault::DiskFull => Fault::DiskFull { broker, room_bytes: 0, for_ms },
            ProbeFault::SyncError => error(DiskVerb::Sync),
            ProbeFault::MetaError => error(DiskVerb::Meta),
        })
    }
}
