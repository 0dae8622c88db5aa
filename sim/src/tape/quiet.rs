//! Adds a quiet period after the faults, while the clients still work. Delays are tolerated during a fault, so only a quiet
//! period reveals a stalled job or a lost wake-up.

use std::ops::Range;

use super::schedule::QUIET_MS;
use super::sequence::Weather;
use super::{Tape, Timed, World};
use crate::faults::{Fault, effect};

/// The quiet period after the last outage. Its minimum exceeds the bounds of most background jobs.
const FINAL_QUIET_MS: Range<u64> = 10_000..22_000;
/// The quiet period after a storm of overlapping faults.
const STORM_QUIET_MS: u64 = 11_500;
/// The milliseconds of quiet time that a world should have per millisecond of outage.
const QUIET_PER_OUTAGE: u64 = 3;
/// The budget for the final quiet period, summed over all hosts. Idle nodes still send heartbeats.
const HOSTS_QUIET_MS: u64 = 80_000;
/// The estimated duration of an operation or a wait whose duration the tape does not state.
const UNSTATED_MS: u64 = 2_000;

impl Timed {
    /// About when the fault is active.
    pub(super) fn span_ms(&self) -> Range<u64> {
        let unstated_ms = match self.fault {
            Fault::DiskRestore { age_ms, .. } => age_ms,
            Fault::DiskError { stays_ms, .. } => stays_ms,
            Fault::AtProbe { .. } | Fault::AtUnsynced { .. } | Fault::LostMajority { .. } => UNSTATED_MS,
            Fault::PartialCopy { .. } | Fault::Hold { message: Some(_), .. } => UNSTATED_MS,
            Fault::SecureCluster => 3 * UNSTATED_MS,
            _ => 0,
        };
        self.at_ms..self.at_ms + self.fault.lasts_ms() + unstated_ms
    }

    /// Returns the approximate period in which the checks tolerate failed requests because of this fault, if any.
    fn outage_ms(&self, world: &World) -> Option<Range<u64>> {
        let aftermath_ms = match self.fault {
            Fault::Throttle { .. } => return None,
            // These operations stop nodes by injecting their own faults.
            Fault::UncleanElection { .. } | Fault::SecureCluster => UNSTATED_MS,
            _ if self.fault.affected_client() != Some(None) => return None,
            _ => effect::settles_within(&self.fault, world).as_millis() as u64,
        };
        Some(self.at_ms..self.span_ms().end + aftermath_ms)
    }
}

impl Tape {
    /// Lengthens the chaos phase until it ends with a quiet period. Everything that was generated for the shorter phase keeps its
    /// time.
    pub(super) fn add_quiet(&mut self, weather: Weather) {
        let outages = merged(self.faults.iter().filter_map(|timed| timed.outage_ms(&self.world)).collect());
        let quiet_end_ms = match weather {
            Weather::Delays => 0,
            Weather::Showers => end_of_quiet(&outages, HOSTS_QUIET_MS / self.host_count()),
            Weather::Storm => end_of_quiet(&outages, STORM_QUIET_MS),
        };
        let last_ms = self.faults.iter().map(|timed| timed.at_ms).max().unwrap_or_default();
        let phases = &mut self.world.phases;
        phases.chaos_ms = phases.chaos_ms.max(quiet_end_ms).max(last_ms + QUIET_MS);
    }

    /// The number of the brokers' hosts, with those of a mirror's source.
    pub(super) fn host_count(&self) -> u64 {
        let sources = self.mirror.as_ref().map_or(0, |mirror| mirror.source.len());
        (self.world.brokers.len() + sources) as u64
    }
}

/// Returns when the quiet period after these ordered outages may end, in a world that can afford `affordable_ms` of it.
fn end_of_quiet(outages: &[Range<u64>], affordable_ms: u64) -> u64 {
    let Some(last) = outages.last() else { return 0 };
    let wanted_ms = (total_ms(outages) * (1 + QUIET_PER_OUTAGE)).saturating_sub(last.end);
    last.end + wanted_ms.min(affordable_ms).clamp(FINAL_QUIET_MS.start, FINAL_QUIET_MS.end)
}

/// The same times as ordered spans that do not touch each other.
pub fn merged(mut spans: Vec<Range<u64>>) -> Vec<Range<u64>> {
    spans.sort_by_key(|span| span.start);
    let mut merged: Vec<Range<u64>> = vec![];
    for span in spans {
        match merged.last_mut() {
            Some(last) if span.start <= last.end => last.end = last.end.max(span.end),
            _ => merged.push(span),
        }
    }
    merged
}

pub(super) fn total_ms(spans: &[Range<u64>]) -> u64 {
    spans.iter().map(|span| span.end - span.start).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::FaultKind;

    #[test]
    fn spans_that_touch_become_one() {
        assert_eq!(merged(vec![7..9, 0..5, 1..2, 5..6]), [0..6, 7..9]);
    }

    #[test]
    fn the_quiet_period_grows_with_the_outages_as_far_as_the_world_affords() {
        assert_eq!(end_of_quiet(&[], 30_000), 0);
        assert_eq!(end_of_quiet(&[0..100, 900..1_000], 30_000), 11_000);
        assert_eq!(end_of_quiet(&[0..3_000, 4_000..7_000], 30_000), 24_000);
        assert_eq!(end_of_quiet(&[0..3_000, 4_000..7_000], 12_000), 19_000);
        assert_eq!(end_of_quiet(&[0..9_000, 10_000..15_000], 30_000), 37_000);
    }

    #[test]
    fn quiet_follows_each_kill() {
        for tape in (0..200).map(Tape::draw) {
            for timed in tape.faults.iter().filter(|timed| timed.fault.kind() == FaultKind::Kill) {
                let quiet_end_ms = timed.span_ms().end + FINAL_QUIET_MS.start;
                assert!(quiet_end_ms <= tape.world.phases.chaos_ms, "seed {}", tape.seed);
            }
        }
    }
}
